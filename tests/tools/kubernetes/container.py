"""A stand-in for a container runtime: a chroot with the host's tools, one program, and the volumes."""

import shlex
from pathlib import Path

HOST_DIRECTORIES = ["/bin", "/dev", "/lib", "/lib64", "/proc", "/sys", "/usr"]


def write_launcher(directory: Path, program: Path, mounts: dict[str, Path], env: dict[str, str]) -> Path:
    """Creates a container in `directory`. Returns a shell script that executes its arguments there."""
    root = directory / "root"
    (root / "tmp").mkdir(parents=True)
    (root / "etc").mkdir()
    (root / "etc/nsswitch.conf").write_text("hosts: files\n")
    host = {path: Path(path) for path in HOST_DIRECTORIES if Path(path).exists()}
    steps = []
    for path, source in (host | {"/image/lease": program} | mounts).items():
        target = root / path.lstrip("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        target.mkdir() if source.is_dir() else target.touch()
        steps.append(shlex.join(["mount", "--rbind", str(source), str(target)]))
    variables = [f"{name}={value}" for name, value in ({"PATH": "/image:/usr/bin:/bin"} | env).items()]
    steps.append(shlex.join(["exec", "chroot", str(root), "env", "-i", *variables]) + ' "$@"')
    # Only that process sees the mounts, so deleting `directory` cannot reach the host's files.
    command = shlex.join(["exec", "unshare", "--mount", "sh", "-ec", "\n".join(steps), "sh"])
    launcher = directory / "launch"
    launcher.write_text(f'{command} "$@"\n')
    return launcher
