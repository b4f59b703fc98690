//! Checks that the links, commands, flags, settings and metrics in the Markdown files exist.

mod commands;
mod markdown;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use commands::Program;
use markdown::{Page, assert_no_problems, pages};

use crate::files::{MEMBERS, files, root};

/// Endings that make a dotted word a file name, a domain, a protobuf package or a Python function
/// instead of a setting.
const NOT_SETTINGS: [&str; 20] = [
    "coterie", "crt", "html", "json", "key", "keys", "lock", "log", "md", "ndjson", "proto", "py",
    "rs", "sh", "token", "toml", "v1", "wait_for", "yaml", "yml",
];
/// OpenTelemetry attributes whose names have the form of a setting.
const SPAN_ATTRIBUTES: [&str; 12] = [
    "client.address",
    "coterie.consistency",
    "coterie.partition",
    "coterie.strict",
    "db.namespace",
    "error.type",
    "peer.service",
    "rpc.method",
    "server.address",
    "server.port",
    "service.name",
    "service.version",
];
/// Its name begins like that of a metric.
const PYTHON_PACKAGE: &str = "coterie_client";
const METRIC_PREFIXES: [&str; 3] = ["coterie_", "process_", "rpc_server_"];

fn coterie() -> Program {
    Program::new("coterie", env!("CARGO_BIN_EXE_coterie"))
}

/// The binary of a workspace member, which `cargo test --workspace` has built beside `coterie`.
fn tool(member: &str) -> Program {
    let name = &format!("coterie-{member}");
    let binary = Path::new(env!("CARGO_BIN_EXE_coterie")).with_file_name(name);
    if !binary.is_file() {
        let built = Command::new(env!("CARGO")).args(["build", "--package", name]).status();
        assert!(built.unwrap().success(), "cannot build {name}");
    }
    Program::new(name, binary)
}

#[test]
fn relative_links_and_anchors_resolve() {
    assert_no_problems(&pages(root()), broken_links);
}

#[test]
fn documented_commands_and_flags_exist() {
    let (mut coterie, mut tools) = (coterie(), MEMBERS.map(tool));
    assert_no_problems(&pages(root()), |page| {
        let mut problems = coterie.check_invocations(page);
        let mut unknown_flags = coterie.check_lone_flags(page);
        for tool in tools.iter_mut().filter(|tool| tool.is_named_on(page)) {
            problems.extend(tool.check_invocations(page));
            let unknown_to_tool = tool.check_lone_flags(page);
            unknown_flags.retain(|flag| unknown_to_tool.contains(flag));
        }
        [problems, unknown_flags].concat()
    });
}

#[test]
fn a_misspelled_flag_of_a_tool_is_reported() {
    let text = "Run `target/release/coterie-chaos run kill.toml --seed 7 --reprot out.html`.";
    let (page, mut chaos) = (Page::parse(Path::new("README.md"), text), tool("chaos"));
    assert!(chaos.is_named_on(&page));
    assert_eq!(chaos.check_invocations(&page), ["`coterie-chaos run` has no flag --reprot"]);
    let page = Page::parse(Path::new("README.md"), "`cargo run -p coterie-sim -- --sedes 5`");
    assert_eq!(tool("sim").check_invocations(&page), ["`coterie-sim` has no flag --sedes"]);
}

#[test]
fn documented_settings_exist() {
    assert_no_problems(&pages(root()), unknown_settings);
}

#[test]
fn documented_metrics_exist() {
    let source = source();
    assert_no_problems(&pages(root()), |page| unknown_metrics(page, &source));
}

#[test]
fn the_index_links_to_every_page_of_the_manual() {
    let (pages, path) = (pages(root()), Path::new("docs/README.md"));
    let index = pages.iter().find(|page| page.path == path).unwrap();
    for page in pages.iter().filter(|page| page.path.starts_with("docs") && page.path != path) {
        let linked = index.links.iter().any(|link| path.with_file_name(link) == page.path);
        assert!(linked, "docs/README.md does not link to {}", page.path.display());
    }
}

#[test]
fn the_checks_report_each_kind_of_mistake() {
    let text = "\
[Good](../README.md#limits), [bad file](nowhere.md), [bad anchor](../README.md#nowhere).

Use `coterie status --timeout 5s`, `coterie stats`, `--pinned` or `--pined`. Set `log.level`,
`log.levle` or `COTERIE__LOG__FROMAT`. Watch `coterie_ready` and `coterie_redy`.

```sh
kubectl -n coterie exec coterie-0 -- \\
  coterie config show --orign    # coterie ignores comments
cargo run --release -- demo --force && coterie serve --set node.nmae=a
```

```toml
[listen]
client = \"127.0.0.1:7400\"
secure = true
```
";
    let page = Page::parse(Path::new("docs/example.md"), text);
    assert_eq!(broken_links(&page), ["broken link nowhere.md", "broken link ../README.md#nowhere"]);
    assert_eq!(
        coterie().check_invocations(&page),
        [
            "no command `coterie stats`",
            "`coterie config show` has no flag --orign",
            "`coterie demo` has no flag --force",
        ]
    );
    assert_eq!(coterie().check_lone_flags(&page), ["no flag --pined"]);
    let settings = ["listen.secure", "log.fromat", "log.levle", "node.nmae"];
    assert_eq!(unknown_settings(&page), settings.map(|name| format!("no setting {name}")));
    assert_eq!(unknown_metrics(&page, &source()), ["no metric coterie_redy"]);
}

#[test]
fn chart_values_count_only_on_a_page_about_helm() {
    let problems = |text| unknown_settings(&Page::parse(Path::new("docs/example.md"), text));
    assert_eq!(problems("Set `redis.enabled`."), ["no setting redis.enabled"]);
    assert_eq!(problems("`helm test`, `redis.enabled`, `redis.on`"), ["no setting redis.on"]);
}

fn broken_links(page: &Page) -> Vec<String> {
    let resolves = |link: &str| {
        let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
        let own = root().join(&page.path);
        let target = if file.is_empty() { own } else { own.with_file_name(file) };
        if anchor.is_empty() {
            return target.exists();
        }
        let text = fs::read_to_string(&target).unwrap_or_default();
        Page::parse(&target, &text).anchors.iter().any(|found| found == anchor)
    };
    let broken = page.links.iter().filter(|link| !link.contains("://") && !resolves(link));
    broken.map(|link| format!("broken link {link}")).collect()
}

fn unknown_settings(page: &Page) -> Vec<String> {
    let mut known = toml_keys(include_str!("../../../config/coterie.toml"));
    if page.code().any(|code| code.contains("helm ")) {
        known.extend(chart_values());
    }
    let mut named = BTreeSet::new();
    let first_words = page.spans.iter().filter_map(|span| span.split([' ', '=']).next());
    named.extend(first_words.filter(|word| looks_like_setting(word)).map(str::to_owned));
    for code in page.code() {
        let assigned = code.split("--set ").skip(1).filter_map(|rest| rest.split('=').next());
        named.extend(assigned.filter(|word| looks_like_setting(word)).map(str::to_owned));
        let variables = identifiers(code).filter_map(|word| word.strip_prefix("COTERIE__"));
        named.extend(variables.map(|name| name.to_lowercase().replace("__", ".")));
    }
    // The other TOML files in the manual are chaos scenarios, the client's configuration and the
    // access file.
    let blocks = page.blocks.iter().filter(|block| block.language == "toml");
    for block in blocks.filter(|_| !page.path.starts_with("chaos")) {
        if !block.text.contains("[contexts.") && !block.text.contains("[users.") {
            named.extend(toml_keys(&block.text));
        }
    }
    named.difference(&known).map(|name| format!("no setting {name}")).collect()
}

fn looks_like_setting(word: &str) -> bool {
    let is_name = |part: &str| {
        part.starts_with(|c: char| c.is_ascii_lowercase())
            && part.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
    };
    word.split_once('.').is_some_and(|(section, key)| {
        is_name(section)
            && is_name(key)
            && !NOT_SETTINGS.contains(&key)
            && !SPAN_ATTRIBUTES.contains(&word)
    })
}

/// The keys of a TOML text, as `section.key`.
fn toml_keys(text: &str) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    let mut section = "";
    for line in text.lines().filter_map(|line| line.split('#').next()).map(str::trim) {
        if line.starts_with('[') {
            section = line.trim_matches(['[', ']']);
        } else if let Some((key, _)) = line.split_once('=') {
            keys.insert(format!("{section}.{}", key.trim()));
        }
    }
    keys
}

/// The Helm chart's values of the form `section.key`.
fn chart_values() -> Vec<String> {
    let schema = fs::read(root().join("k8s/chart/values.schema.json")).unwrap();
    let schema: serde_json::Value = serde_json::from_slice(&schema).unwrap();
    let mut values = Vec::new();
    for (section, schema) in schema["properties"].as_object().unwrap() {
        let keys = schema["properties"].as_object().into_iter().flatten();
        values.extend(keys.map(|(key, _)| format!("{section}.{key}")));
    }
    values
}

/// A metric exists if the source has its name as a string literal.
fn unknown_metrics(page: &Page, source: &str) -> Vec<String> {
    let is_metric = |word: &&str| {
        METRIC_PREFIXES.iter().any(|prefix| word.starts_with(prefix)) && *word != PYTHON_PACKAGE
    };
    let exists = |name: &str| {
        let mut families =
            ["", "_bucket", "_count", "_sum"].iter().filter_map(|end| name.strip_suffix(end));
        families.any(|family| source.contains(&format!("\"{family}\"")))
    };
    let is_crate = |name: &str| root().join("src").join(name.trim_prefix("coterie_")).is_dir();
    let named: BTreeSet<&str> = page.code().flat_map(identifiers).filter(is_metric).collect();
    named
        .iter()
        .filter(|name| !exists(name) && !is_crate(name))
        .map(|name| format!("no metric {name}"))
        .collect()
}

fn identifiers(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
}

fn source() -> String {
    files(&root().join("src"), "rs").iter().map(|path| fs::read_to_string(path).unwrap()).collect()
}
