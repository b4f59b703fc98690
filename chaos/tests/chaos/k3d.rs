//! What `k3d.sh` does, told by programs that stand in for k3d, docker, kubectl, cargo and the harness.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

/// Writes down how it was called. `FAILS` and `STOPS` are the beginnings of calls that fail, and during which
/// the script is asked to stop (by SIGTERM: who ignores SIGINT from the start, as a job in the background does, has no
/// trap for it). `THERE` is the beginning of those that ask for something that is there, and are told its name. The clock stands still but for
/// the time that the pods take to be ready.
const FAKE: &str = r#"#!/bin/sh
call="$(basename "$0") $*"
case $call in date*) cat clock; exit ;; esac
echo "$call" >> calls
case $call in "$STOPS"*) kill -TERM $PPID ;; esac
case $call in "$FAILS"*) exit 1 ;; "$THERE"*) echo it; exit 0 ;; esac
case $call in
  "docker info --format"*) echo "$MEMORY" ;;
  "k3d cluster list"*) exit 1 ;;
  "k3d version") printf 'k3d version v%s\nk3s version v1.21.7-k3s1 (default)\n' "$K3D" ;;
  "kubectl version"*) printf '{"clientVersion": {"gitVersion": "v1.34.0"},\n"serverVersion": {"gitVersion": "v%s"}}' "$SERVER" ;;
  "kubectl get nodes"*) echo k3d-a k3d-b ;;
  "kubectl config"*) echo "$CONTEXT" ;;
  "kubectl kustomize"*) printf 'kind: Namespace\n---\nkind: StatefulSet\n  image: coterie:0.3.0\n' ;;
  "kubectl apply"*) cp "$3" applied ;;
  *"rollout status"*) echo "$READY_AFTER" > clock ;;
  "kubectl delete"*) cat > deleted ;;
  coterie-chaos*) echo page > chaos-k3d.html; exit "$VERDICT" ;;
esac
"#;

/// A checkout with nothing in it but the script and what it calls.
struct Checkout(tempfile::TempDir);

impl Checkout {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path);
        for directory in ["bin", "chaos/scenarios", "k8s/overlays/k3d", "target/release"] {
            fs::create_dir_all(at(directory)).unwrap();
        }
        fs::write(at("fake"), FAKE).unwrap();
        fs::write(at("chaos/scenarios/kubernetes.toml"), "").unwrap();
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("k3d.sh");
        let install = |from: &Path, to: &str| {
            // Another process writes what will be run: see the tests of the target kubernetes.
            let mut copy = Command::new("install");
            assert!(copy.args(["-m", "755"]).args([from, &at(to)]).status().unwrap().success());
        };
        install(&script, "chaos/k3d.sh");
        for name in ["k8s/install.sh", "k8s/init.sh"] {
            install(&Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name), name);
        }
        for program in ["cargo", "date", "docker", "k3d", "kubectl"] {
            install(&at("fake"), &format!("bin/{program}"));
        }
        install(&at("fake"), "target/release/coterie-chaos");
        Self(dir)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.path().join(name)).unwrap_or_default()
    }

    /// Runs the script; answers with its exit code and the first three words of every call.
    fn run(&self, flags: &[&str], settings: &[(&str, &str)]) -> (Option<i32>, Vec<String>) {
        let _ = fs::remove_file(self.0.path().join("calls"));
        fs::write(self.0.path().join("clock"), "0").unwrap();
        let path = std::env::var("PATH").unwrap();
        let mut command = Command::new("bash");
        command.arg(self.0.path().join("chaos/k3d.sh")).args(flags).current_dir(self.0.path());
        command.env("PATH", format!("{}:{path}", self.0.path().join("bin").display()));
        command.envs([("FAILS", "none"), ("STOPS", "none"), ("THERE", "none"), ("VERDICT", "0")]);
        command.envs([("READY_AFTER", "60"), ("K3D", "5.2.0"), ("SERVER", "1.30.0+k3s1")]);
        command.env("MEMORY", (6_u64 << 30).to_string());
        let output: Output = command.envs(settings.iter().copied()).output().unwrap();
        let calls = self.read("calls");
        let short = |call: &str| call.split(' ').take(3).collect::<Vec<_>>().join(" ");
        (output.status.code(), calls.lines().map(short).collect())
    }
}

#[test]
fn a_cluster_is_made_loaded_and_taken_away_again() {
    let checkout = Checkout::new();
    let (code, calls) = checkout.run(&[], &[]);
    let wanted = [
        "docker info",
        "k3d version",
        "k3d cluster list",
        "kubectl kustomize k8s/overlays/k3d",
        "docker info --format",
        "cargo build --release",
        "docker build --tag",
        "k3d cluster list",
        "k3d cluster create",
        "k3d kubeconfig get",
        "k3d image import",
        "kubectl get nodes",
        "docker exec k3d-a",
        "docker exec k3d-b",
        "kubectl wait --for=condition=Ready",
        "kubectl --namespace kube-system",
        "kubectl --namespace kube-system",
        "docker exec k3d-coterie-chaos-server-0",
        "docker exec k3d-coterie-chaos-agent-0",
        "docker exec k3d-coterie-chaos-agent-1",
        "kubectl version --output",
        "kubectl get namespace",
        "kubectl -n coterie",
        "kubectl apply -f",
        "kubectl -n coterie",
        "kubectl -n coterie",
        "kubectl --namespace coterie",
        "coterie-chaos run chaos/scenarios/kubernetes.toml",
        "k3d cluster delete",
    ];
    assert_eq!((code, calls), (Some(0), wanted.map(str::to_owned).to_vec()));
    assert!(checkout.read("chaos-k3d.html").contains("page"));
}

#[test]
fn only_a_new_deployment_runs_init() {
    let checkout = Checkout::new();
    for (there, inits) in [("none", 1), ("kubectl --namespace coterie get statefulset", 0)] {
        let (code, _) = checkout.run(&["--existing"], &[("CONTEXT", "k3d-mine"), ("THERE", there)]);
        let calls = checkout.read("calls");
        assert_eq!((code, calls.matches("coterie init").count()), (Some(0), inits), "{calls}");
    }
}

#[test]
fn a_tool_that_is_missing_or_too_old_stops_the_script_before_it_builds() {
    let checkout = Checkout::new();
    for (flags, setting) in [
        (&[][..], ("FAILS", "kubectl kustomize")),
        (&[], ("K3D", "5.1.0")),
        (&[], ("K3D", "4.10.8")),
        (&[], ("K3S_IMAGE", "registry:5000/k3s:v1.29.9-k3s1")),
        (&[], ("CXX", "no-such-compiler")),
        (&["--existing"], ("SERVER", "1.9.11")),
    ] {
        let (code, calls) = checkout.run(flags, &[setting, ("CONTEXT", "k3d-mine")]);
        assert_eq!(code, Some(2), "{setting:?}");
        assert!(!calls.iter().any(|call| call.contains("build")), "{setting:?}: {calls:?}");
    }
}

#[test]
fn too_little_memory_in_docker_stops_the_script_only_if_it_would_build_the_image() {
    let checkout = Checkout::new();
    let bytes = ((6_u64 << 30) - 1).to_string();
    let small = [("MEMORY", bytes.as_str()), ("CONTEXT", "k3d-mine")];
    for flags in [&[][..], &["--existing"]] {
        let (code, calls) = checkout.run(flags, &small);
        assert_eq!((code, calls.last().unwrap().as_str()), (Some(2), "docker info --format"));
    }
    assert_eq!(checkout.run(&["--image", "registry/coterie:1"], &small).0, Some(0));
    assert_eq!(checkout.run(&[], &[("MEMORY", "<no value>")]).0, Some(0), "an unknown size passes");
}

#[test]
fn an_import_that_misses_a_node_is_retried_and_then_fails_the_setup() {
    let checkout = Checkout::new();
    for fails in
        ["docker exec k3d-b crictl inspecti docker.io/library/coterie:0.3.0", "kubectl get nodes"]
    {
        let (code, calls) = checkout.run(&[], &[("FAILS", fails)]);
        let count = |call: &str| calls.iter().filter(|one| *one == call).count();
        assert_eq!((code, count("k3d image import"), count("kubectl apply -f")), (Some(2), 3, 0));
        assert_eq!(calls.last().unwrap(), "k3d cluster delete");
    }
}

#[test]
fn another_scenario_is_run_if_one_is_named() {
    let checkout = Checkout::new();
    let other = ["--scenario", "other.toml"];
    assert_eq!(checkout.run(&other, &[]), (Some(2), vec![]), "there is no such file");
    fs::write(checkout.0.path().join("other.toml"), "").unwrap();
    let (code, calls) = checkout.run(&other, &[]);
    assert_eq!(code, Some(0));
    assert!(calls.contains(&"coterie-chaos run other.toml".to_owned()), "{calls:?}");
    assert!(
        checkout.read("calls").contains("--repeat-with chaos/k3d.sh --scenario other.toml -- ")
    );
}

#[test]
fn a_broken_promise_is_told_from_a_failed_set_up() {
    let checkout = Checkout::new();
    for verdict in [1, 3] {
        let (code, calls) = checkout.run(&[], &[("VERDICT", &verdict.to_string())]);
        assert_eq!((code, calls.last().unwrap().as_str()), (Some(verdict), "k3d cluster delete"));
    }
    let calls = ["cargo build", "docker build", "k3d cluster create", "k3d image", "kubectl apply"];
    for fails in calls {
        let (code, calls) = checkout.run(&[], &[("FAILS", fails)]);
        assert_eq!(code, Some(2), "{fails}: {calls:?}");
        let made = calls.contains(&"k3d cluster create".to_owned());
        assert_eq!(calls.last().unwrap() == "k3d cluster delete", made, "{fails}: {calls:?}");
        assert_eq!(checkout.read("chaos-k3d.html"), "", "the report of an earlier run is left");
    }
}

#[test]
fn pods_that_are_ready_too_late_fail_a_run_that_keeps_every_promise() {
    let checkout = Checkout::new();
    let late = ("READY_AFTER", "61");
    let (code, calls) = checkout.run(&[], &[late]);
    assert_eq!((code, calls.last().unwrap().as_str()), (Some(4), "k3d cluster delete"));
    assert_eq!(checkout.run(&[], &[late, ("VERDICT", "1")]).0, Some(1), "that weighs more");
    // Where the image may have had to be fetched, that says nothing of the pods.
    assert_eq!(checkout.run(&["--image", "registry/coterie:1"], &[late]).0, Some(0));
    assert_eq!(checkout.run(&["--existing"], &[late, ("CONTEXT", "k3d-mine")]).0, Some(0));
}

#[test]
fn who_is_stopped_takes_the_cluster_away_and_is_not_stopped_in_that() {
    let checkout = Checkout::new();
    let (code, calls) = checkout.run(&[], &[("STOPS", "coterie-chaos")]);
    assert_eq!((code, calls.last().unwrap().as_str()), (Some(143), "k3d cluster delete"));
    let (code, calls) = checkout.run(&[], &[("STOPS", "k3d cluster delete")]);
    assert_eq!((code, calls.last().unwrap().as_str()), (Some(0), "k3d cluster delete"));
}

#[test]
fn a_cluster_that_is_there_gets_the_image_and_loses_only_what_it_was_given() {
    let checkout = Checkout::new();
    let (code, calls) = checkout.run(&["--existing"], &[("CONTEXT", "k3d-mine")]);
    assert_eq!(code, Some(0), "{calls:?}");
    assert!(calls.contains(&"k3d image import".to_owned()));
    assert!(!calls.iter().any(|call| call.starts_with("k3d cluster")), "{calls:?}");
    assert!(checkout.read("deleted").contains("kind: Namespace\n"));
    let log = checkout.read("calls");
    let at = |call: &str| log.find(call).expect(call);
    assert!(at("delete statefulset coterie --cascade=foreground") < at("kubectl delete"));

    let there = ("THERE", "kubectl get namespace coterie");
    let (code, _) = checkout.run(&["--existing"], &[("CONTEXT", "k3d-mine"), there]);
    let deleted = checkout.read("deleted");
    assert_eq!(code, Some(0));
    assert!(deleted.contains("StatefulSet") && !deleted.contains("kind: Namespace"), "{deleted}");

    // Who does not answer may have something all the same.
    for fails in
        ["kubectl --namespace coterie get statefulset", "kubectl get namespace coterie --ignore"]
    {
        let (code, calls) =
            checkout.run(&["--existing"], &[("CONTEXT", "k3d-mine"), ("FAILS", fails)]);
        assert_eq!(code, Some(2), "{calls:?}");
        assert!(!calls.iter().any(|call| call.starts_with("kubectl apply")), "{calls:?}");
    }

    let other = [("CONTEXT", "somewhere")];
    let (code, calls) = checkout.run(&["--existing"], &other);
    assert_eq!(code, Some(2), "nothing can bring an image there: {calls:?}");
    let (code, calls) = checkout.run(&["--existing", "--image", "registry/coterie:1"], &other);
    assert_eq!(code, Some(0));
    assert!(!calls.iter().any(|call| call.starts_with("docker") || call.starts_with("k3d")));
    assert!(checkout.read("applied").contains("image: registry/coterie:1\n"));
}
