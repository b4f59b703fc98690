//! The repository's Markdown pages, split into headings, links and code.

use std::fs;
use std::path::{Path, PathBuf};

use crate::files::files;

/// One Markdown file.
#[derive(Default)]
pub struct Page {
    /// Relative to the repository root.
    pub path: PathBuf,
    /// The anchor that GitHub gives each heading.
    pub anchors: Vec<String>,
    /// The targets of inline links and images.
    pub links: Vec<String>,
    /// Inline code spans.
    pub spans: Vec<String>,
    /// Code blocks. An indented block has no language.
    pub blocks: Vec<Block>,
}

/// A code block.
pub struct Block {
    pub language: String,
    pub text: String,
}

impl Page {
    pub fn parse(path: &Path, text: &str) -> Self {
        let mut page = Self { path: path.to_owned(), ..Self::default() };
        for (index, part) in text.split("```").enumerate() {
            if index % 2 == 1 {
                let (language, text) = part.split_once('\n').unwrap_or(("", part));
                page.add_block(language.trim(), text);
                continue;
            }
            for paragraph in part.split("\n\n") {
                if paragraph.starts_with("    ") {
                    page.add_block("", paragraph);
                } else {
                    page.add_paragraph(paragraph);
                }
            }
        }
        page
    }

    fn add_block(&mut self, language: &str, text: &str) {
        self.blocks.push(Block { language: language.to_owned(), text: text.to_owned() });
    }

    fn add_paragraph(&mut self, paragraph: &str) {
        let headings = paragraph.lines().filter(|line| line.starts_with('#'));
        self.anchors.extend(headings.map(anchor));
        for (index, part) in paragraph.split('`').enumerate() {
            if index % 2 == 1 {
                self.spans.push(part.replace('\n', " "));
            } else {
                let targets = part.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
                self.links.extend(targets.map(|(target, _)| target.to_owned()));
            }
        }
    }

    /// The text of every span and block.
    pub fn code(&self) -> impl Iterator<Item = &str> {
        let blocks = self.blocks.iter().map(|block| block.text.as_str());
        self.spans.iter().map(String::as_str).chain(blocks)
    }
}

fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
}

/// Every Markdown file in the repository at `root`.
pub fn pages(root: &Path) -> Vec<Page> {
    let parse = |path: PathBuf| {
        Page::parse(path.strip_prefix(root).unwrap(), &fs::read_to_string(&path).unwrap())
    };
    let pages: Vec<Page> = files(root, "md").into_iter().map(parse).collect();
    assert!(pages.len() > 20, "found only {} pages under {}", pages.len(), root.display());
    pages
}

/// Fails with every problem that `check` finds, each prefixed with its page.
#[track_caller]
pub fn assert_no_problems(pages: &[Page], mut check: impl FnMut(&Page) -> Vec<String>) {
    let mut problems = Vec::new();
    for page in pages {
        let path = page.path.display();
        problems.extend(check(page).iter().map(|problem| format!("{path}: {problem}")));
    }
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}
