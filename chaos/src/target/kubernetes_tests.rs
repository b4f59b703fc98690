//! The commands that go to kubectl and docker, recorded by a script in their place.

use std::fs;
use std::path::Path;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::*;

/// A kubectl that writes down how it was called. Pods have another uid once they were deleted, and claims,
/// too. A forward ends soon, unless a file `tunnel` has its address.
/// With a file `k3d` beside it, pods run on machines of k3d, and a process that was killed there is
/// started again; a file `restarts` says how often that happened otherwise.
const FAKE: &str = r#"#!/bin/sh
cd "$(dirname "$0")"
echo "$*" >> calls
case "$*" in
  *restartCount*exitCode*)
    if grep -q "kill -9" calls; then echo "1 137"; else echo "$(cat restarts || echo 0) 0"; fi ;;
  *restartCount*) echo "u$(grep -c "delete pod" calls) $(cat restarts || echo 0) OOMKilled" ;;
  *nodeName*) if [ -e k3d ]; then printf 'k3d-x-agent-0 containerd://c1'; else printf 'm1 containerd://c1'; fi ;;
  *Ready*) echo True ;;
  *".args}"*) echo '["serve", "--config", "/etc/coterie/coterie.toml"]' ;;
  *"config show"*)
    echo '[{"key": "node.name", "value": "x"}, {"key": "anti_entropy.interval", "value": "600s"}]' ;;
  *"crictl inspect"*) echo 4711 ;;
  *containerPort*) cat redis || true ;;
  *"get pods"*) echo "coterie-1 coterie-0 coterie-2" ;;
  *"get pod "*) grep -c "delete pod" calls || true ;;
  *"get pvc "*) grep -c "delete pvc" calls || true ;;
  *port-forward*)
    [ -e tunnel ] || exec sleep 0.1
    echo "Forwarding from $(cat tunnel) -> 7400"; exec sleep 120 ;;
esac
"#;

fn calls(dir: &Path) -> Vec<String> {
    let calls = fs::read_to_string(dir.join("calls")).unwrap();
    calls.lines().map(str::to_owned).collect()
}

fn plan() -> Plan {
    Plan {
        program: "coterie".into(),
        old_program: None,
        dir: "unused".into(),
        nodes: 3,
        spares: 0,
        replicas: 3,
        zones: None,
        min_zones: None,
        threads: vec![1],
        background_seconds: None,
        heal_after_seconds: None,
        own_disks: false,
        volume_mib: None,
        power_cuts: false,
        durability: None,
        own_clocks: false,
        own_network: false,
        sick_node: None,
        default_settings: false,
        redis: false,
        image: "unused".into(),
        pods: ("shop".to_owned(), "app=coterie".to_owned()),
    }
}

fn fake() -> (tempfile::TempDir, String) {
    let dir = tempfile::tempdir().unwrap();
    let (script, kubectl) = (dir.path().join("script"), dir.path().join("kubectl"));
    fs::write(&script, FAKE).unwrap();
    // Another process writes what will be run: a test beside this one may fork while a file is open
    // here, and a file that anybody has open for writing cannot be run.
    let mut copy = std::process::Command::new("install");
    assert!(copy.args(["-m", "755"]).args([&script, &kubectl]).status().unwrap().success());
    let kubectl = kubectl.to_string_lossy().into_owned();
    (dir, kubectl)
}

async fn find(fake: &str, plan: &Plan) -> anyhow::Result<Kubernetes> {
    Kubernetes::find_by(fake.to_owned(), fake.to_owned(), plan).await
}

#[tokio::test]
async fn outside_k3d_a_kill_is_a_graceful_stop_and_is_reported_as_one() {
    let (dir, kubectl) = fake();
    let mut target = find(&kubectl, &plan()).await.unwrap();
    let names: Vec<String> = target.nodes().into_iter().map(|(name, _)| name).collect();
    assert_eq!(names, ["coterie-0", "coterie-1", "coterie-2"]);
    assert_eq!(
        target.kill(&[1]).await.unwrap(),
        "stopped gracefully, not killed (SIGKILL requires a k3d cluster); pod coterie-1 was replaced"
    );
    target.start(1).await.unwrap();
    assert_eq!(target.clean_up().await, Vec::<String>::new());
    let calls = calls(dir.path());
    let wanted = [
        "--namespace shop get pods --selector app=coterie --output jsonpath={.items[*].metadata.name}",
        "--namespace shop get pod coterie-1 --output \
         jsonpath={.spec.nodeName} {.status.containerStatuses[0].containerID}",
        "--namespace shop get pod coterie-1 --output jsonpath={.metadata.uid}",
        "--namespace shop delete pod coterie-1 --wait=false --grace-period 1",
        "--namespace shop get pod coterie-1 --output jsonpath={.metadata.uid}",
        "--namespace shop get pod coterie-1 --output \
         jsonpath={.status.conditions[?(@.type==\"Ready\")].status}",
    ];
    assert_eq!(calls[..wanted.len()], wanted);
    assert!(!target.can_kill(&[1]).await);
}

#[tokio::test]
async fn on_k3d_the_process_of_a_pod_is_ended_by_sigkill_before_the_pod_is_deleted() {
    let (dir, fake) = fake();
    fs::write(dir.path().join("k3d"), "").unwrap();
    let mut target = find(&fake, &plan()).await.unwrap();
    assert!(target.can_kill(&[0]).await);
    let seen = target.kill(&[0]).await.unwrap();
    assert_eq!(seen, "the kubelet confirmed SIGKILL; pod coterie-0 was replaced");
    let calls = calls(dir.path());
    let at = |call: &str| calls.iter().position(|one| one.contains(call)).unwrap();
    let asked = "crictl inspect --output go-template --template {{.info.pid}} c1";
    assert_eq!(calls[at("crictl")], format!("exec k3d-x-agent-0 {asked}"));
    assert_eq!(calls[at("kill -9")], "exec k3d-x-agent-0 sh -c kill -9 4711");
    assert!(at("kill -9") < at("lastState") && at("lastState") < at("delete pod coterie-0"));
}

#[tokio::test]
async fn a_wipe_deletes_the_claim_and_a_stop_leaves_the_pod_its_grace() {
    let (dir, kubectl) = fake();
    let mut target = find(&kubectl, &plan()).await.unwrap();
    let seen = target.wipe(2).await.unwrap();
    assert_eq!(seen, "pod coterie-2 was replaced, pvc data-coterie-2 was replaced");
    let calls_of_wipe = calls(dir.path()).join("\n");
    assert!(calls_of_wipe.contains("--namespace shop delete pvc data-coterie-2 --wait=false"));
    let (dir, kubectl) = fake();
    let mut target = find(&kubectl, &plan()).await.unwrap();
    assert!(target.offers(Fault::Wipe).is_ok() && target.offers(Fault::Partition).is_err());
    target.stop(0).await.unwrap();
    assert!(calls(dir.path()).contains(
        &"--namespace shop delete pod coterie-0 --wait=false --grace-period 30".to_owned()
    ));
}

#[tokio::test]
async fn a_forward_that_ends_is_made_again_until_all_is_over() {
    let (dir, kubectl) = fake();
    let mut target = find(&kubectl, &plan()).await.unwrap();
    target.start_all().await.unwrap();
    let forwards =
        || calls(dir.path()).iter().filter(|call| call.contains("pod/coterie-1 ")).count();
    let began = std::time::Instant::now();
    while forwards() < 2 {
        assert!(began.elapsed() < Duration::from_secs(60), "it was made {} times", forwards());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(target.clean_up().await, Vec::<String>::new());
    assert!(target.pods.iter().all(|pod| pod.forwards.is_empty()));
}

#[tokio::test]
async fn a_process_that_the_kubelet_starts_again_is_told_once_and_one_from_before_is_not() {
    let (dir, kubectl) = fake();
    let restarts = |count: &str| fs::write(dir.path().join("restarts"), count).unwrap();
    restarts("3");
    let mut target = find(&kubectl, &plan()).await.unwrap();
    target.start_all().await.unwrap();
    assert_eq!(target.unasked_ends(), Vec::<String>::new());
    restarts("4");
    target.look_for_ends().await.unwrap();
    let told = target.unasked_ends();
    assert_eq!((told.len(), &*told[0]), (3, "coterie-0 exited unexpectedly: OOMKilled"));
    target.look_for_ends().await.unwrap();
    assert_eq!(target.unasked_ends(), Vec::<String>::new());
    // Another pod begins at none.
    restarts("0");
    target.stop(0).await.unwrap();
    target.start_missing(&[0]).await.unwrap();
    assert_eq!(target.unasked_ends(), Vec::<String>::new());
    assert_eq!(target.clean_up().await, Vec::<String>::new());
}

#[tokio::test]
async fn an_end_unasked_is_told_of_a_pod_that_is_deleted_before_anybody_looks() {
    let (dir, kubectl) = fake();
    let mut target = find(&kubectl, &plan()).await.unwrap();
    target.start_all().await.unwrap();
    fs::write(dir.path().join("restarts"), "1").unwrap();
    target.stop(0).await.unwrap();
    assert!(target.unasked_ends()[0].starts_with("coterie-0 exited unexpectedly"));
    assert_eq!(target.clean_up().await, Vec::<String>::new());
}

#[tokio::test]
async fn how_often_pods_compare_their_copies_is_what_their_own_program_says() {
    let (dir, kubectl) = fake();
    let target = find(&kubectl, &plan()).await.unwrap();
    assert_eq!(target.compares_every().await.unwrap(), Duration::from_secs(600));
    let asked = "--namespace shop exec coterie-0 -- coterie config show --output json \
                 --config /etc/coterie/coterie.toml";
    assert_eq!(calls(dir.path()).last().unwrap(), asked);
}

#[tokio::test]
async fn the_next_pod_joins_by_the_scale_of_the_set_and_the_last_one_leaves_by_it() {
    let (dir, kubectl) = fake();
    let mut target = find(&kubectl, &Plan { spares: 1, ..plan() }).await.unwrap();
    assert!(target.come_and_go_in_order() && target.nodes()[3].0 == "coterie-3");
    target.start_all().await.unwrap();
    assert!(target.pods[3].forwards.is_empty(), "there is no such pod yet");
    target.join(3).await.unwrap();
    target.look_for_ends().await.unwrap();
    fs::write(dir.path().join("restarts"), "1").unwrap();
    let seen = target.left(3).await.unwrap();
    assert_eq!(seen, "coterie-3 left and exited with code 0; the StatefulSet was scaled down");
    assert_eq!(target.clean_up().await, Vec::<String>::new());
    let calls = calls(dir.path());
    let at = |call: &str| calls.iter().position(|one| one.contains(call)).expect(call);
    let order = [
        "scale statefulset coterie --replicas=4",
        "get pod coterie-3 --output jsonpath={.status.containerStatuses[0].restartCount}",
        "scale statefulset coterie --replicas=3",
        "wait --for=delete pod/coterie-3",
        "delete pvc data-coterie-3",
    ];
    assert!(order.map(at).is_sorted(), "{calls:#?}");
}

#[tokio::test]
async fn a_stopping_pod_keeps_its_connections_and_gets_no_new_ones() {
    let (dir, kubectl) = fake();
    let pod = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    fs::write(dir.path().join("tunnel"), pod.local_addr().unwrap().to_string()).unwrap();
    let mut target = find(&kubectl, &plan()).await.unwrap();
    let address = target.nodes().remove(0).1;
    let restart_twice = async {
        for round in 0..2 {
            target.start(0).await.unwrap();
            let mut client = loop {
                match TcpStream::connect(&address).await {
                    Ok(client) => break client,
                    Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            };
            let mut server = pod.accept().await.unwrap().0;
            target.start(0).await.unwrap();
            target.stop(0).await.unwrap();
            assert!(TcpStream::connect(&address).await.is_err());
            server.write_u8(round).await.unwrap();
            assert_eq!(client.read_u8().await.unwrap(), round);
        }
    };
    tokio::time::timeout(Duration::from_secs(60), Box::pin(restart_twice)).await.unwrap();
    let tunnels = calls(dir.path()).iter().filter(|call| call.contains("port-forward")).count();
    assert_eq!(tunnels, 2, "an open forward must not be replaced");
    assert_eq!(target.clean_up().await, Vec::<String>::new());
}

#[tokio::test]
async fn only_pods_with_a_redis_port_have_redis_addresses() {
    let (dir, kubectl) = fake();
    let plan = Plan { redis: true, ..plan() };
    assert_eq!(find(&kubectl, &plan).await.unwrap().redis_addresses().len(), 0);
    fs::write(dir.path().join("redis"), "6379").unwrap();
    assert_eq!(find(&kubectl, &plan).await.unwrap().redis_addresses().len(), 3);
}

#[tokio::test]
async fn another_number_of_pods_is_refused() {
    let (_dir, kubectl) = fake();
    let five = Plan { nodes: 5, ..plan() };
    let error = find(&kubectl, &five).await.unwrap_err().to_string();
    assert_eq!(error, "3 pods match app=coterie in shop, not 5: see --nodes");
}
