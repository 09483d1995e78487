//! Checks the systemd unit and the Kubernetes manifest in docs/operating against the settings and
//! behaviour of `quipud`.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::process::Command;

use node::config::{self, Loaded};
use node::limits;
use serde::Deserialize as _;
use serde_json::{Value, json};

const UNIT: &str = include_str!("../../../docs/operating/quipud.service");
const UNIT_PAGE: &str = include_str!("../../../docs/operating/running.md");
const MANIFEST: &str = include_str!("../../../docs/operating/kubernetes.yaml");

fn load(environment: &[(String, String)]) -> Loaded {
    let environment = environment.iter().map(|(name, value)| (name.into(), value.into()));
    config::load([OsString::from("quipud")], environment).unwrap()
}

/// The value of a line `key=value` of the unit.
fn unit_value(key: &str) -> &'static str {
    let value = |line: &'static str| line.strip_prefix(key)?.strip_prefix('=');
    UNIT.lines().find_map(value).unwrap_or_else(|| panic!("the unit has no {key}"))
}

#[test]
fn the_unit_waits_for_a_stop_and_does_not_restart_after_a_usage_error() {
    assert!(unit_value("TimeoutStopSec").parse::<u64>().unwrap() > limits::STOP_WITHIN.as_secs());
    assert_eq!(unit_value("LimitNOFILE").parse(), Ok(limits::OPEN_FILES_MAX));
    let refused = crate::kit::quipud_command().args(["--node-id", "0"]).output().unwrap();
    assert_eq!(unit_value("RestartPreventExitStatus").parse(), Ok(refused.status.code().unwrap()));
    // The burst of restarts must fit into the interval, or systemd never stops restarting.
    let number = |key| unit_value(key).parse::<u64>().unwrap();
    assert!(number("RestartSec") * number("StartLimitBurst") < number("StartLimitIntervalSec"));
}

#[test]
fn the_unit_closes_the_data_to_other_users() {
    assert_eq!((unit_value("StateDirectoryMode"), unit_value("UMask")), ("0700", "0077"));
}

#[test]
fn the_settings_beside_the_unit_are_taken() {
    let lines = UNIT_PAGE.lines().map(str::trim).filter(|line| line.starts_with("QUIPUD_"));
    let settings = lines.filter_map(|line| line.split_once('='));
    let settings: Vec<_> = settings.map(|(name, value)| (name.into(), value.into())).collect();
    let config = load(&settings).config;
    assert_eq!(config.join.len(), 3);
    assert!(config.data_dir.starts_with(format!("/var/lib/{}", unit_value("StateDirectory"))));
}

#[test]
fn systemd_accepts_the_unit() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("quipud.service");
    // systemd-analyze also checks that the program exists.
    let program = format!("ExecStart={}", env!("CARGO_BIN_EXE_quipud"));
    let unit = UNIT.replace(&format!("ExecStart={}", unit_value("ExecStart")), &program);
    std::fs::write(&file, unit).unwrap();
    match Command::new("systemd-analyze").arg("verify").arg(&file).output() {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            println!("skipped: systemd-analyze is not installed");
        }
        output => {
            let stderr = String::from_utf8(output.unwrap().stderr).unwrap();
            let complaints: Vec<&str> =
                stderr.lines().filter(|line| line.contains("quipud.service")).collect();
            assert_eq!(complaints, [""; 0]);
        }
    }
}

struct Manifest(Vec<Value>);

impl Manifest {
    fn read() -> Manifest {
        let documents = yaml_serde::Deserializer::from_str(MANIFEST);
        Manifest(documents.map(|document| Value::deserialize(document).unwrap()).collect())
    }

    fn one(&self, kind: &str, name: &str) -> &Value {
        let matches =
            |document: &&Value| document["kind"] == kind && document["metadata"]["name"] == name;
        self.0.iter().find(matches).unwrap_or_else(|| panic!("there is no {kind} {name}"))
    }

    /// The pod template.
    fn pod(&self) -> &Value {
        &self.one("StatefulSet", "quipu")["spec"]["template"]
    }

    fn node_count(&self) -> u64 {
        self.one("StatefulSet", "quipu")["spec"]["replicas"].as_u64().unwrap()
    }

    /// The environment of one pod's container, expanded as Kubernetes does.
    fn environment(&self, pod: u64) -> Vec<(String, String)> {
        let container = &self.pod()["spec"]["containers"][0];
        let mut known: Vec<(String, String)> = Vec::new();
        for variable in container["env"].as_array().unwrap() {
            let mut value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                Some("metadata.name") => format!("quipu-{pod}"),
                Some("metadata.namespace") => "events".to_owned(),
                other => variable["value"].as_str().unwrap_or_else(|| panic!("{other:?}")).into(),
            };
            for (name, before) in &known {
                value = value.replace(&format!("$({name})"), before);
            }
            known.push((variable["name"].as_str().unwrap().to_owned(), value));
        }
        // The container's command derives the node id from the pod's name.
        let command: Vec<&str> =
            container["command"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
        let script = command[2].replace("exec quipud", "echo $QUIPUD_NODE_ID");
        assert_ne!(script, command[2]);
        let mut shell = Command::new(command[0]);
        let output = shell.arg(command[1]).arg(script).envs(known.clone()).output().unwrap();
        let node_id = String::from_utf8(output.stdout).unwrap().trim().to_owned();
        known.push(("QUIPUD_NODE_ID".to_owned(), node_id));
        known
    }
}

#[test]
fn the_nodes_of_the_manifest_take_their_settings_and_find_each_other() {
    let manifest = Manifest::read();
    let nodes = manifest.node_count();
    let joined: Vec<String> = (0..nodes).map(|pod| format!("quipu-{pod}.quipu:9400")).collect();
    for pod in 0..nodes {
        let config = load(&manifest.environment(pod)).config;
        assert_eq!(config.node_id, pod + 1);
        let join: Vec<String> = config.join.iter().map(ToString::to_string).collect();
        assert_eq!(join, joined);
        assert_eq!(config.advertise.to_string(), format!("quipu-{pod}.quipu.events.svc:9400"));
        let mounted = &manifest.pod()["spec"]["containers"][0]["volumeMounts"][0]["mountPath"];
        assert!(config.data_dir.starts_with(mounted.as_str().unwrap()));

        let http = config.http_listen.unwrap().port();
        let ports = json!([
            { "name": "grpc", "containerPort": config.listen.port() },
            { "name": "http", "containerPort": http },
        ]);
        assert_eq!(manifest.pod()["spec"]["containers"][0]["ports"], ports);
        let service = &manifest.one("Service", "quipu")["spec"]["ports"];
        assert_eq!(service[0]["port"], config.listen.port());
        assert_eq!(service[1]["port"], http);
    }
    let init = &manifest.one("Job", "quipu-init")["spec"]["template"]["spec"]["containers"][0];
    assert_eq!(init["env"], json!([{ "name": "QUIPU_NODES", "value": joined.join(",") }]));
    assert_eq!(init["image"], manifest.pod()["spec"]["containers"][0]["image"]);
}

#[test]
fn a_new_cluster_does_not_wait_for_itself_and_a_stop_is_waited_for() {
    let manifest = Manifest::read();
    let set = &manifest.one("StatefulSet", "quipu")["spec"];
    let service = &manifest.one("Service", set["serviceName"].as_str().unwrap())["spec"];
    // Readiness needs a majority, which needs DNS names for pods that are not ready yet.
    assert_eq!(service["publishNotReadyAddresses"], true);
    assert_eq!(service["clusterIP"], "None");
    assert_eq!(set["podManagementPolicy"], "Parallel");

    let labels = &manifest.pod()["metadata"]["labels"];
    for (kind, name) in [("Service", "quipu"), ("Service", "quipu-client")] {
        assert_eq!(&manifest.one(kind, name)["spec"]["selector"], labels, "{name}");
    }
    let budget = &manifest.one("PodDisruptionBudget", "quipu")["spec"];
    assert_eq!(&budget["selector"]["matchLabels"], labels);
    assert_eq!(budget["maxUnavailable"], 1);

    let pod = &manifest.pod()["spec"];
    assert_eq!(pod["enableServiceLinks"], false);
    assert!(pod["terminationGracePeriodSeconds"].as_u64() > Some(limits::STOP_WITHIN.as_secs()));
    let probes = &pod["containers"][0];
    let probe = |path| json!({ "path": path, "port": "http" });
    assert_eq!(probes["livenessProbe"]["httpGet"], probe("/healthz"));
    assert_eq!(probes["readinessProbe"]["httpGet"], probe("/readyz"));
}
