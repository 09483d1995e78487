//! `quipu proof`: gets signed heads with their proofs, and checks them without a cluster.

use std::path::Path;

use anyhow::{Context as _, ensure};
use quipu_command::args::GlobalArgs;
use quipu_command::output::{note, print_json, print_line};
use quipu_proof::{Head, Proof, ProofError};
use quipu_proto::v1::ProveRequest;
use serde_json::json;

use crate::args::ProofCommand;
use crate::commands::{connect, is_json};
use crate::input::json_values::JsonValues;

pub(super) async fn run(global: &GlobalArgs, command: ProofCommand) -> anyhow::Result<()> {
    let (ProofCommand::Get { since, .. } | ProofCommand::Check { since, .. }) = &command;
    let earlier = match since {
        Some(file) => Some(read(file).await?.head),
        None => None,
    };
    let earlier = earlier.as_ref();
    match command {
        ProofCommand::Get { topic, partition, offset, .. } => {
            let named = partition.or(earlier.map(|head| head.partition));
            let partition = named.unwrap_or(0);
            let since_size = earlier.map(|head| head.size);
            let request = ProveRequest { topic, partition, offset, since_size };
            let client = connect(global).await?;
            let json = client.admin().prove(&request).await?;
            if named.is_none()
                && let Ok(count @ 2..) = client.partition_count(&request.topic).await
            {
                note(&format!("this head covers only partition 0 of {count}; see --partition"));
            }
            let proof: Proof = serde_json::from_str(&json).context("the answer is not a proof")?;
            // A proof that fails is printed too, because it is signed evidence.
            print_line(&json)?;
            let answered =
                (&proof.head.topic, proof.head.partition, proof.event.as_ref().map(|it| it.offset));
            ensure!(
                answered == (&request.topic, partition, offset),
                "the proof is of something else"
            );
            check(&proof, earlier, None)
        }
        ProofCommand::Check { file, public_key, .. } => {
            let proof = read(&file).await?;
            check(&proof, earlier, public_key.as_deref())?;
            let signer = &proof.head.public_key;
            let is_trusted = public_key.is_none_or(|key| key == signer.0);
            ensure!(is_trusted, "the proof does NOT hold: it is signed by the key {signer}");
            report(global, &proof, earlier)
        }
    }
}

fn check(proof: &Proof, earlier: Option<&Head>, key: Option<&[u8]>) -> anyhow::Result<()> {
    let Err(error) = proof.check_with_key(earlier, key) else { return Ok(()) };
    Err(error).context(match error {
        ProofError::NoPath { .. } | ProofError::NewLeaves { .. } => {
            "the two heads can't be compared".to_owned()
        }
        ProofError::Lost { .. } => "records of the earlier head are LOST".to_owned(),
        ProofError::OtherKey { .. } => format!(
            "the proof does NOT hold, unless you trust {} by `proof check --public-key`",
            proof.head.public_key
        ),
        ProofError::Signature { .. }
        | ProofError::NotIncluded { .. }
        | ProofError::OtherLog
        | ProofError::NotExtended { .. } => "the proof does NOT hold".to_owned(),
    })
}

fn report(global: &GlobalArgs, proof: &Proof, earlier: Option<&Head>) -> anyhow::Result<()> {
    let offset = proof.event.as_ref().map(|event| event.offset);
    let since_size = earlier.map(|head| head.size);
    if is_json(global) {
        return print_json(
            &json!({ "head": proof.head, "offset": offset, "since_size": since_size }),
        );
    }
    let Head { topic, partition, size, public_key, .. } = &proof.head;
    let topic = topic.escape_debug();
    let mut lines = vec![format!(
        "the head of {topic}/{partition} has size {size}, and is signed by {public_key}"
    )];
    lines.extend(offset.map(|offset| format!("it includes the event at offset {offset}")));
    lines.extend(since_size.map(|size| format!("it extends the head of size {size}")));
    let restore = earlier.and_then(|it| proof.head.restore_since(it, Some(&public_key.0)).ok()?);
    lines.extend(restore.map(|restore| format!("between the two, the topic was {restore}")));
    if proof.extends.is_some() && earlier.is_none() {
        lines.push("whether it extends an earlier head was not checked; add --since".to_owned());
    }
    print_line(&lines.join("\n"))
}

async fn read(path: &Path) -> anyhow::Result<Proof> {
    let read = async {
        let file = tokio::io::BufReader::new(tokio::fs::File::open(path).await?);
        let mut values = JsonValues::new(file, quipu_proto::MESSAGE_BYTES_MAX);
        let value = values.next().await?.context("the file is empty")?;
        ensure!(values.next().await?.is_none(), "the file has other text besides one proof");
        Ok(serde_json::from_slice(&value.bytes)?)
    };
    read.await.with_context(|| format!("can't read a proof from {}", path.display()))
}
