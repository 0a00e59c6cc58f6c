//! What the rules need from a Markdown document.

use std::collections::BTreeSet;

use pulldown_cmark::{BrokenLink, CodeBlockKind, Event, LinkType, Options, Parser, Tag, TagEnd};

/// Each pair begins with a line.
#[derive(Default)]
pub(crate) struct Markdown {
    /// Where the links, images and definitions of labels lead.
    pub(crate) targets: Vec<(usize, String)>,
    /// The labels of reference links: `[text][label]`.
    pub(crate) references: Vec<(usize, String)>,
    /// Those of the labels that have no definition.
    pub(crate) undefined: Vec<(usize, String)>,
    /// The lines with a `](` that makes no link, as when the target has a space.
    pub(crate) malformed: Vec<usize>,
    /// The text and code spans outside links and code blocks.
    pub(crate) prose: Vec<(usize, String)>,
    /// Lines of HTML, which include comments.
    pub(crate) html: Vec<(usize, String)>,
    pub(crate) anchors: BTreeSet<String>,
    pub(crate) blocks: Vec<Block>,
    /// The text of each table's cells, row by row.
    tables: Vec<Vec<Vec<String>>>,
}

/// A fenced code block.
pub(crate) struct Block {
    pub(crate) line: usize,
    pub(crate) language: String,
    pub(crate) code: String,
}

impl Markdown {
    pub(crate) fn new(document: &str) -> Self {
        let newlines: Vec<usize> = document.match_indices('\n').map(|(at, _)| at).collect();
        let line_at = |at: usize| newlines.partition_point(|newline| *newline < at) + 1;
        // A lone `[text]` without a definition is prose, or a link that rustdoc resolves.
        let keep =
            |link: BrokenLink<'_>| (link.link_type != LinkType::Shortcut).then(|| ("".into(), "".into()));
        let parser = Parser::new_with_broken_link_callback(document, Options::ENABLE_TABLES, Some(keep));
        let mut markdown = Self::default();
        for (_, definition) in parser.reference_definitions().iter() {
            markdown.targets.push((line_at(definition.span.start), definition.dest.to_string()));
        }
        let mut open = Vec::new();
        let mut text = String::new();
        for (event, range) in parser.into_offset_iter() {
            let line = line_at(range.start);
            match event {
                Event::Start(tag) => {
                    markdown.start(&tag);
                    open.push((tag, text.len()));
                }
                Event::End(_) => {
                    let (tag, start) = open.pop().expect("the parser balances tags");
                    markdown.end(tag, line, &text[start..]);
                }
                Event::Text(piece) | Event::Code(piece) => {
                    text.push_str(&piece);
                    if !open.iter().any(|(tag, _)| matches!(tag.to_end(), TagEnd::Link | TagEnd::CodeBlock)) {
                        markdown.prose.push((line, piece.to_string()));
                        markdown.malformed.extend(document[range.start..].starts_with("](").then_some(line));
                    }
                }
                Event::Html(html) => markdown.html.push((line, html.trim().to_owned())),
                _ => {}
            }
        }
        markdown
    }

    pub(crate) fn code(&self, language: &str) -> Vec<&str> {
        self.blocks
            .iter()
            .filter(|block| block.language == language)
            .map(|block| block.code.as_str())
            .collect()
    }

    /// The cells below `heading`, which begins a table.
    pub(crate) fn first_column(&self, heading: &str) -> Vec<&str> {
        let table = self.tables.iter().find(|rows| rows[0][0] == heading);
        let rows = table.unwrap_or_else(|| panic!("no table begins with `{heading}`"));
        rows[1..].iter().map(|row| row[0].as_str()).collect()
    }

    fn start(&mut self, tag: &Tag<'_>) {
        match tag {
            Tag::Table(_) => self.tables.push(Vec::new()),
            Tag::TableHead | Tag::TableRow => {
                self.tables.last_mut().expect("a row has a table").push(Vec::new())
            }
            _ => {}
        }
    }

    fn end(&mut self, tag: Tag<'_>, line: usize, text: &str) {
        match tag {
            Tag::Heading { .. } => {
                let mut anchor = text.to_lowercase().replace(' ', "-");
                anchor.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
                self.anchors.insert(anchor);
            }
            Tag::CodeBlock(CodeBlockKind::Fenced(language)) => {
                self.blocks.push(Block { line, language: language.to_string(), code: text.to_owned() });
            }
            Tag::TableCell => {
                let row = self.tables.last_mut().and_then(|rows| rows.last_mut());
                row.expect("a cell has a row").push(text.to_owned());
            }
            Tag::Link { link_type, dest_url, id, .. } | Tag::Image { link_type, dest_url, id, .. } => {
                match link_type {
                    LinkType::Inline => self.targets.push((line, dest_url.to_string())),
                    LinkType::Autolink | LinkType::Email => {}
                    _ => self.references.push((line, id.to_string())),
                }
                if matches!(link_type, LinkType::ReferenceUnknown | LinkType::CollapsedUnknown) {
                    self.undefined.push((line, id.to_string()));
                }
            }
            _ => {}
        }
    }
}
