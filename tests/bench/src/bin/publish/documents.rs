//! Replaces the generated blocks of a document.

use openconsensus_bench::Failure;

const BEGIN: &str = "<!-- figures: ";
const END: &str = "<!-- end of figures -->";

/// Returns `text` with the contents of each block replaced by `block(name)`.
pub(crate) fn filled(text: &str, block: impl Fn(&str) -> Result<String, Failure>) -> Result<String, Failure> {
    let mut filled = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once(BEGIN) {
        let (name, after) = after.split_once(" -->\n").ok_or("a block of figures has no name")?;
        let (_, after) = after.split_once(END).ok_or_else(|| format!("the block {name} has no end"))?;
        filled.push_str(&format!("{before}{BEGIN}{name} -->\n\n{}\n\n{END}", block(name)?.trim()));
        rest = after;
    }
    Ok(filled + rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_replace_the_contents_of_their_block() {
        let text = "a\n<!-- figures: x -->\nold\n<!-- end of figures -->\nb\n";
        let figures = |name: &str| if name == "x" { Ok("new\n".to_owned()) } else { Err("unknown".into()) };
        let once = filled(text, figures).unwrap();
        assert_eq!(once, "a\n<!-- figures: x -->\n\nnew\n\n<!-- end of figures -->\nb\n");
        assert_eq!(filled(&once, figures).unwrap(), once);
        assert!(filled("<!-- figures: y -->\n<!-- end of figures -->", figures).is_err());
        assert!(filled("<!-- figures: x -->\n", figures).is_err());
    }

    #[test]
    fn every_figure_has_a_block() {
        let document = concat!(
            include_str!("../../../../../openconsensus/guide/performance.md"),
            include_str!("../../../README.md"),
        );
        for figure in crate::figures::all() {
            assert!(document.contains(&format!("{BEGIN}{} -->", figure.benchmark)), "{}", figure.benchmark);
        }
    }
}
