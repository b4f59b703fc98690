//! `import` and `export`.

use super::session::Session;
use crate::cluster::Cluster;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_come_and_go_as_lines() {
    let mut cluster = Cluster::start(3).await;
    let mut session = Session::of(&cluster);
    for line in [
        "printf 'users/1\\tada\\nusers/2\\tgrace\\nother\\tx\\n' > records.tsv",
        "coterie import records.tsv",
        "coterie export --prefix users/ --format tsv | LC_ALL=C sort",
        "coterie export all.ndjson && LC_ALL=C sort all.ndjson",
        "coterie export records.tsv",
        "coterie export -o json | wc -l",
        "coterie import records.tsv -o json",
        "printf 'no tab\\n' | coterie import - --format tsv",
        "coterie import absent.tsv",
        "coterie import absent.tsv -o json",
        "coterie export no/such/folder/all.tsv",
    ] {
        session.run(line).await;
    }
    session.is("transfer");
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_from_other_programs_are_imported_and_losses_are_counted() {
    let mut cluster = Cluster::start(1).await;
    let mut session = Session::of(&cluster);
    for line in [
        r"printf 'Users\r\nKey;Value\r\nusers/1;=1+1\r\n' | gzip | coterie import -",
        "coterie export users.csv.gz && gzip -dc users.csv.gz",
        "head -c 30 users.csv.gz > cut.csv.gz; coterie import cut.csv.gz",
        "coterie import users.csv.gz && coterie scan",
        r"printf 'key\tvalue\r\npath\tC:\\temp\r\n' > paths.tsv; coterie import paths.tsv",
        "coterie import paths.tsv --literal && coterie get path -o json | grep value",
        r"printf 'id,name,mail\n1,Ada,ada@example.com\n' > wide.csv; coterie import wide.csv",
        "coterie import wide.csv --key-column id --value-column mail",
        "coterie import paths.tsv --format tsv --delimiter ';'",
        "coterie import .",
        r#"echo '[{"key":"ttl/old","value":1,"expires_ms":100000000000}]' | coterie import -"#,
        "coterie set ttl/new v --ttl 1h && coterie export ttl.ndjson --prefix ttl/",
        "coterie delete ttl/new && coterie import ttl.ndjson",
        "coterie export --prefix ttl/ --format tsv",
        "coterie export --prefix ttl/ --format tsv --allow-loss expiry",
    ] {
        session.run(line).await;
    }
    session.is("transfer-formats");
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_exports_of_other_stores_are_previewed_and_imported() {
    let mut cluster = Cluster::start(1).await;
    let mut session = Session::of(&cluster);
    let chat = "coterie import chat.csv --format cqlsh --columns room,time,id,text --allow-loss expiry \
                --group-column room --sort-column time";
    for line in [
        r#"printf '%s\r\n' 'chat,9,1,say \"hi\"' 'chat,10,2,b' 'chat,10,10,c' > chat.csv"#,
        &format!("{chat} --value-json --dry-run --addr 127.0.0.1:1"),
        &format!("{chat} --value-json --dry-run --value-bytes 50B -o json"),
        "coterie export | wc -l",
        &format!("{chat} --sort-column id --column-type time=number,id=number --value-column text"),
        "coterie query chat",
        r#"mkdir -p full/data && echo '{"itemCount":2,"dataFileS3Key":"a.json.gz"}' > full/manifest-files.json"#,
        r#"printf '{"Item":{"id":{"S":"user/%s"},"age":{"N":"36"}}}\n' 1 2 | gzip > full/data/a.json.gz"#,
        "coterie import full",
        "coterie import full --key-column id",
        r#"echo '{"Keys":{"id":{"S":"user/2"}}}' | coterie import - --key-column id"#,
        r#"echo '{"Keys":{"id":{"S":"user/2"}}}' | coterie import - --key-column id --overwrite"#,
        "coterie scan user/",
        r#"echo '[{"key":"app/sum","flags":0,"value":"PTErMQ=="}]' > consul.json"#,
        "coterie import consul.json",
        "coterie import consul.json --format consul",
        r#"echo '{"header":{"revision":2},"kvs":[{"key":"YXBwL3ppcA==","mod_revision":2,"value":"MDA3"}]}' | coterie import -"#,
        "coterie export --prefix app/ --format tsv | LC_ALL=C sort",
        "coterie import chat.csv --no-header --key-column room",
    ] {
        session.run(line).await;
    }
    session.is("transfer-stores");
    cluster.assert_running();
}

/// Two writers who read nothing, over one context: both values stay.
const SIBLINGS: &str = "coterie set cart '' && \
    context=$(coterie get cart -o json | sed -n 's/.*\"context\": \"\\(.*\\)\",/\\1/p') && \
    coterie set cart apples --causal-context \"$context\" && \
    coterie set cart pears --causal-context \"$context\"";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_shown_by_their_prefix() {
    let mut cluster = Cluster::start(1).await;
    let mut session = Session::of(&cluster);
    for line in [
        "coterie scan",
        "coterie scan -o json",
        "printf 'users/1\\tada\\nusers/2\\ttab\\\\tand\\\\nline\\n' | coterie import - --escaped | wc -l",
        "coterie scan users/ | LC_ALL=C sort",
        "coterie scan users/1",
        "coterie scan users/1 --keys",
        "coterie scan users/1 -o json --contexts",
        "coterie scan users/ --contexts",
        "coterie scan --limit 0",
    ] {
        session.run(line).await;
    }
    let written = session.unrecorded(SIBLINGS).await;
    assert_eq!(written.code, Some(0), "{}", written.err);
    session.note("two clients have written the cart, each without having seen the other's");
    for line in [
        "coterie scan cart",
        "coterie scan cart -o json",
        "coterie get cart",
        "coterie get cart --latest",
        "coterie get cart --all-siblings | LC_ALL=C sort",
    ] {
        session.run(line).await;
    }
    session.is("scan");
    cluster.assert_running();
}
