//! Calls that fail whatever their size, and the size limits that must be told from them.

use std::cell::Cell;

use super::*;

/// Voters, writers, the size of a command, the delay in ms, the link's rate, and the declared size limit of a
/// call.
type Load = (u64, u64, usize, u64, Option<u64>, Option<u64>);

#[test]
fn writes_keep_their_rate_while_one_call_in_twenty_fails() {
    check_rates((3, 8, 4096, 10, None, None), ms(3000));
}

#[test]
#[ignore = "needs a long run"]
fn writes_of_any_size_keep_their_rate_on_any_link_while_one_call_in_twenty_fails() {
    for load in [
        (2, 1, 64, 10, None, None),
        (2, 8, 4096, 10, Some(500_000), None),
        (3, 4, 64 << 10, 10, Some(2_000_000), None),
        (2, 2, 64 << 10, 10, None, Some(4096)),
    ] {
        check_rates(load, ms(10_000));
    }
}

fn check_rates(load: Load, time: Duration) {
    let (voters, writers, bytes, delay_ms, bytes_per_second, bytes_max) = load;
    on_both(&|wire| {
        Box::pin(async move {
            // Only a `ByteNetwork` can split a command.
            if wire.api == Api::Bytes {
                wire.set(|link| (link.bytes_max, link.is_declared) = (bytes_max, true));
            }
            let (cluster, written) = (Cluster::of(&wire, voters).await, Cell::new(0));
            wire.set(|link| (link.delay, link.bytes_per_second) = (ms(delay_ms), bytes_per_second));
            let writer = async |number| {
                wire.world.let_pass(ms(number)).await;
                loop {
                    if cluster.try_write(bytes, ms(5000)).await {
                        written.set(written.get() + 1);
                    } else {
                        wire.world.let_pass(ms(10)).await;
                    }
                }
            };
            let rate = async |errors_percent, time: Duration| {
                wire.set(|link| link.errors_percent = errors_percent);
                wire.world.let_pass(ms(1000)).await;
                written.set(0);
                wire.world.let_pass(time).await;
                f64::from(written.get()) / time.as_secs_f64()
            };
            let check = async {
                let (before, during, after) =
                    (rate(0, ms(2000)).await, rate(5, time).await, rate(0, ms(2000)).await);
                let rates =
                    format!("{:?}, {load:?}: {before:.0}, {during:.0}, {after:.0} a second", wire.api);
                println!("{rates}");
                assert!(0.7 * before < during && 0.8 * before < after, "{rates}");
            };
            select(join_all((0..writers).map(writer)).boxed_local(), check.boxed_local()).await;
        })
    });
}

#[test]
#[ignore = "needs a long run"]
fn a_catch_up_keeps_its_rate_while_one_call_in_twenty_fails() {
    for (delay, bytes_per_second, count, bytes) in
        [(1, Some(500_000), 3000, 10_000), (1, Some(500_000), 150, 200_000)]
    {
        for api in [Api::Requests, Api::Bytes] {
            let [clean, failing] = [0, 5].map(|errors_percent| {
                let sim = Sim::new(1);
                let wire = Wire::new(&sim, api);
                wire.set(|link| (link.delay, link.bytes_per_second) = (ms(delay), bytes_per_second));
                wire.set(|link| link.errors_percent = errors_percent);
                sim.run(async { Cluster::of(&wire, 1).await.catch_up(count, bytes).await })
            });
            let times = format!("{api:?}, {count} of {bytes} bytes: {failing:?} against {clean:?}");
            println!("{times}");
            assert!(failing.mul_f64(0.7) < clean, "{times}");
        }
    }
}

#[test]
fn one_failed_heartbeat_abandons_no_bulk_call() {
    on_both(&|wire| {
        Box::pin(async move {
            let cluster = Cluster::of(&wire, 2).await;
            wire.set(|link| link.bytes_per_second = Some(500_000));
            let fail = async {
                wire.world.let_pass(ms(100)).await;
                wire.set(|link| link.small_errors = 1);
            };
            let (is_written, ()) = join!(cluster.try_write(250_000, ms(550)), fail);
            assert_eq!((is_written, wire.link().large_calls), (true, 1), "{:?}", wire.api);
        })
    });
}

#[test]
fn a_limit_that_appears_and_drops_is_found_whether_calls_fail_or_time_out() {
    for (drops_oversized, errors_percent) in [(false, 0), (false, 5), (true, 0)] {
        on_both(&|wire| {
            Box::pin(async move {
                let mut cluster = Cluster::of(&wire, 1).await;
                cluster.catch_up(0, 0).await;
                wire.set(|link| {
                    (link.drops_oversized, link.errors_percent) = (drops_oversized, errors_percent)
                });
                for bytes_max in [None, Some(100_000), Some(25_000)] {
                    wire.set(|link| (link.bytes_max, link.oversized) = (bytes_max, 0));
                    let leader = &cluster.nodes[0].0;
                    leader.write_many(vec![put(10_000); 100]).await.unwrap();
                    let last = leader.read().await.unwrap();
                    cluster.nodes[1].0.wait(ms(60_000)).applied(last).await.unwrap();
                    let oversized = wire.link().oversized;
                    assert!(oversized <= 15, "{:?}: {oversized} calls exceed {bytes_max:?}", wire.api);
                }
            })
        });
    }
}
