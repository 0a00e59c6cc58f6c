//! Checks the documented length of the `own_store` example.

#[test]
fn own_store_example_has_under_sixty_lines() {
    let program = include_str!("../../examples/own_store/main.rs");
    let lines =
        program.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("//")).count();
    assert!(lines < 60, "the example has {lines} lines, and should have fewer than 60");
}
