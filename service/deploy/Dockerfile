# An image of the lease service. Build it from the root of the repository. See service/deploy/README.md.
FROM rust:1.100-trixie AS build
WORKDIR /source
COPY . .
RUN cargo build --locked --profile fast -p lease

# Backup, restore and recovery in pods need a shell, coreutils and tar.
FROM debian:trixie-slim
COPY --from=build /source/target/fast/lease /usr/local/bin/lease
RUN install -d -o 1000 -g 1000 /var/lib/lease
USER 1000:1000
EXPOSE 7000 9000
ENTRYPOINT ["lease"]
