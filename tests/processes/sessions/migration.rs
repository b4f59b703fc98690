//! The recipes of `docs/migration.md`, as they are printed there. Shell functions stand in for the other stores' tools.

use std::fs;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use super::session::Session;
use crate::cluster::Cluster;
use crate::common::assert_says;

const PAGE: &str = include_str!("../../../docs/migration.md");
/// Each copies what the test has put into `source`.
const TOOLS: &str = r#"set -e
aws() { cp -R "source/$4" "$4"; }
cqlsh() { file=$(echo "$2" | cut -d "'" -f 2); cp "source/$file" "$file"; }
etcdctl() { cat source/etcd; }
consul() { cat source/consul; }
"#;

/// The code block that starts with a tool's name.
fn recipe(tool: &str) -> &'static str {
    let mut blocks = PAGE.split("```sh\n").filter_map(|it| Some(it.split_once("\n```")?.0));
    blocks.find(|block| block.starts_with(tool)).unwrap()
}

/// The last command of a recipe.
fn verification(recipe: &str) -> &str {
    let command = &recipe[recipe.rfind("coterie import").unwrap()..];
    assert!(command.ends_with("--verify"), "{recipe}");
    command
}

fn write(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

/// A full export with the items 1 to 5, of which 4 has a TTL, and an incremental one that deletes 5 and changes 1.
fn write_dynamodb_table(directory: &Path, table: &str) {
    let later = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() + 86_400;
    let key = |sort: u32| format!(r#""PK":{{"S":"7"}},"SK":{{"N":"{sort}"}}"#);
    let item = |sort: u32, text: &str| {
        let ttl = if sort == 4 { later } else { 0 };
        format!(r#"{{{},"of":{{"S":"{text} {table}"}},"ttl":{{"N":"{ttl}"}}}}"#, key(sort))
    };
    let full = [1, 2, 3, 4, 5].map(|sort| format!(r#"{{"Item":{}}}"#, item(sort, "old")));
    let changes = [
        format!(r#"{{"Keys":{{{}}},"NewImage":{}}}"#, key(1), item(1, "new")),
        format!(r#"{{"Keys":{{{}}}}}"#, key(5)),
    ];
    let period =
        r#""exportFromTime":"2026-03-01T09:00:00.000Z","exportToTime":"2026-03-02T09:00:00.000Z""#;
    // The names sort against the order of the periods.
    for (export, data, lines, times) in [
        ("2", "2/data/a.json", &full[..], r#""exportTime":"2026-03-01T09:00:00.000Z""#),
        ("1", "data/b.json", &changes[..], period),
    ] {
        let (export, count) = (directory.join(export), format!(r#""itemCount":{}"#, lines.len()));
        write(&directory.join(data), &lines.join("\n"));
        let manifest = format!(r#"{{{count},"dataFileS3Key":"{data}.gz"}}"#);
        write(&export.join("manifest-files.json"), &manifest);
        let summary = format!(r#"{{"tableArn":"{table}",{count},{times}}}"#);
        write(&export.join("manifest-summary.json"), &summary);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_tables_of_each_store_stay_apart_and_every_difference_is_named() {
    let mut cluster = Cluster::start(1).await;
    let (session, source) = (Session::of(&cluster), cluster.dir().join("source"));
    let run = async |script: &str| session.unrecorded(&format!("{TOOLS}{script}")).await;
    for table in ["orders", "carts"] {
        write_dynamodb_table(&source.join(table), table);
        let said = run(&recipe("aws").replace("orders", table)).await.exits(0);
        assert_says(&said.out, &["imported 7 records", "0 differences"]);
        assert_eq!(said.err.matches("is stored as `00000000000000000001`").count(), 1, "{said:?}");
    }
    for table in ["messages", "reactions"] {
        let row = format!("lobby,2026-03-01,5f1c9d00-1553-11f1-8000-000000000001,{table}\r\n");
        write(&source.join(format!("{table}.csv")), &format!("room,day,id,text\r\n{row}"));
        run(&recipe("cqlsh").replace("messages", table)).await.exits(0);
    }
    let etcd =
        r#"{"header":{},"kvs":[{"key":"aG9zdA==","mod_revision":2,"value":"ZGI="}],"count":1}"#;
    write(&source.join("etcd"), etcd);
    write(&source.join("consul"), r#"[{"key":"host","flags":0,"value":"d2Vi"}]"#);
    for tool in ["etcdctl", "consul"] {
        run(recipe(tool)).await.exits(0);
    }
    let reads = "coterie query orders/7 --lt 3 --numeric; coterie get carts/7 --sort 1 --numeric; \
                 coterie query messages/lobby; coterie query reactions/lobby; \
                 coterie get etcd/host; coterie get consul/host";
    let read = run(reads).await.exits(0).out;
    let values =
        ["new orders", "old orders", "new carts", ":\"messages", ":\"reactions", "db", "web"];
    assert_says(&read, &values);
    assert_eq!(run("coterie query orders/7 --count").await.exits(0).out, "4\n");

    // Repeating an import is quiet, although the full export has values that the incremental one replaces.
    let (verify, orders) = (verification(recipe("aws")), "coterie export --prefix orders/ | sort");
    let import = verify.trim_end_matches("--verify");
    for flag in ["", "--no-overwrite", "--overwrite"] {
        let said = run(&format!("{import}{flag}")).await.exits(0);
        assert!(!said.err.contains("warning") && !said.err.contains("error"), "{said:?}");
    }
    // A table with another's prefix replaces nothing.
    let (before, mistake) =
        (run(orders).await.out, import.replace("import orders", "import carts"));
    let said = run(&mistake).await.exits(1);
    assert_says(&said.err, &["did not replace 4 existing keys"]);
    assert_eq!(run(orders).await.out, before);

    let changes = r#"at() { echo "orders/7 --numeric --sort $1"; }
        coterie set $(at 1) changed
        coterie delete $(at 2)
        coterie set $(at 3) "$(coterie get $(at 3))" --ttl 1ms
        coterie set $(at 4) "$(coterie get $(at 4))"
        coterie set $(at 5) back"#;
    run(changes).await.exits(0);
    session.until("! coterie get orders/7 --numeric --sort 3").await;
    let said = run(verify).await.exits(1);
    assert_says(
        &said.out,
        &[
            "01` of group `orders/7` has another value",
            "02` of group `orders/7` is missing",
            "03` of group `orders/7` is missing, or has expired",
            "04` of group `orders/7` does not expire, but in the input it expires at",
            "05` of group `orders/7` exists, but the input deletes it",
            "5 differences",
        ],
    );
    assert_says(
        &run(&format!("{mistake}--overwrite")).await.exits(0).err,
        &["note: replaced 3 existing keys"],
    );
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_and_its_changes_become_a_register_group() {
    let mut cluster = Cluster::start(1).await;
    let session = Session::of(&cluster);
    let run = async |script: &str| session.unrecorded(&format!("{TOOLS}{script}")).await;
    write_dynamodb_table(&cluster.dir().join("source/orders"), "orders");
    session.until("coterie register set probe 1").await;
    let recipe = recipe("aws").replace("--prefix", "--registers --prefix");
    assert_says(&run(&recipe).await.exits(0).out, &["imported 7 records", "0 differences"]);
    let items = run("coterie register query orders/7").await.exits(0).out;
    let counts = ["new orders", "old orders"].map(|text| items.matches(text).count());
    assert_eq!(counts, [1, 3], "{items}");
    assert_eq!(run("coterie query orders/7 --count").await.exits(0).out, "0\n");

    let verify = verification(&recipe);
    let import = verify.trim_end_matches("--verify");
    run(import).await.exits(0);
    run("coterie register set orders/7 --numeric --sort 5 back").await.exits(0);
    let difference = "05` of register group `orders/7` exists, but the input deletes it";
    assert_says(&run(verify).await.exits(1).out, &[difference, "1 difference"]);
    assert_says(&run(import).await.exits(1).err, &["did not replace 1 existing key"]);
    run(&format!("{import}--overwrite; {verify}")).await.exits(0);
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_imported_counter_counts_on_and_is_then_a_difference() {
    let mut cluster = Cluster::start(1).await;
    let session = Session::of(&cluster);
    let run = async |line: &str| session.unrecorded(line).await;
    write(&cluster.dir().join("stock.csv"), "product,price,left\r\nteapot,24,03\r\ncup,4,\r\n");
    session.until("coterie register set probe 1").await;
    let import = "coterie import stock.csv --prefix stock/ --group-column product --value-json \
                  --column-type left=counter";
    assert_says(&run(import).await.exits(2).err, &["add --registers"]);
    assert_says(&run(&format!("{import} --registers")).await.exits(0).out, &["3 registers"]);
    let verify = format!("{import} --registers --verify");
    run(&verify).await.exits(0);
    assert_eq!(
        run("coterie register increment stock/teapot --sort left").await.exits(0).out,
        "4\n"
    );
    let difference = "item `left` of register group `stock/teapot` has another value";
    assert_says(&run(&verify).await.exits(1).out, &[difference, "1 difference"]);
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registers_of_every_type_are_prefixed_kept_and_verified() {
    let mut cluster = Cluster::start(1).await;
    let session = Session::of(&cluster);
    let import = async |version: u8, flags: &str| {
        let lines = format!(
            r#"{{"register":"cart","database":2,"type":"hash","value":{{"apples":"{version}"}}}}
               {{"register_group":"inbox","sort":"unread","value":"{version}"}}
               {{"register":"same","value":"v","expires_ms":9000000000000}}"#
        );
        let command = format!("echo '{lines}' | coterie import - --prefix app/ -o json {flags}");
        let said = session.unrecorded(&command).await;
        (said.code.unwrap(), serde_json::from_str::<serde_json::Value>(&said.out).unwrap())
    };
    session.until("coterie register set probe 1").await;
    for (version, flags, code, field, count) in [
        (1, "--verify", 1, "different", Some(3)),
        (1, "--no-overwrite", 0, "registers", Some(3)),
        (1, "--overwrite", 0, "overwritten", None),
        (2, "", 1, "kept", Some(2)),
        (1, "--verify", 0, "different", Some(0)),
        (2, "--verify", 1, "different", Some(2)),
        (2, "--overwrite", 0, "overwritten", Some(2)),
        (2, "--verify", 0, "compared", Some(3)),
    ] {
        let (exit, summary) = import(version, flags).await;
        assert_eq!((exit, summary[field].as_u64()), (code, count), "{flags}: {summary}");
    }
    // A set and a list of one element are stored as the same bytes, and a Get shows neither.
    let set = r#""type":"set","value":["a"]"#;
    for (value, flags, code) in [
        (set, "--no-overwrite", 0),
        (r#""type":"list","value":["a"]"#, "--verify", 1),
        (r#""value":"""#, "--verify", 1),
        (r#""value":"""#, "--no-overwrite", 1),
        (set, "--verify", 0),
    ] {
        let command = format!(r#"echo '{{"register":"tags",{value}}}' | coterie import - {flags}"#);
        session.unrecorded(&command).await.exits(code);
    }
    let read = session.unrecorded("coterie register get app/inbox --sort unread").await;
    assert_eq!(read.exits(0).out.trim(), "2");
    cluster.assert_running();
}
