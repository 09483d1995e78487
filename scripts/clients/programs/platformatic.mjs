// @platformatic/kafka under the checks.

import { Admin, ConfigResourceTypes, Consumer, Producer } from '@platformatic/kafka'
import { groups, print } from './lines.mjs'

async function create(client, topic, partitions) {
  const admin = new Admin(client)
  await admin.createTopics({ topics: [topic], partitions: Number(partitions) })
  await admin.close()
}

async function settings(client, resourceName) {
  const admin = new Admin(client)
  const resources = [{ resourceType: ConfigResourceTypes.TOPIC, resourceName }]
  const [described] = await admin.describeConfigs({ resources })
  for (const { name, value } of described.configs) console.log(`${name}=${value}`)
  await admin.close()
}

async function produce(client, topic, compression) {
  const producer = new Producer({ ...client, compression, idempotent: true })
  for await (const records of groups()) {
    const messages = records.map(record => ({
      ...record,
      topic,
      headers: new Map(record.headers.map(([name, value]) => [Buffer.from(name), value]))
    }))
    await producer.send({ messages })
  }
  await producer.close()
}

async function consume(client, topic, groupId, groupProtocol) {
  // In the newer protocol the nodes decide.
  const times = { sessionTimeout: 6_000, heartbeatInterval: 1_000 }
  const classic = groupProtocol === 'classic' ? times : {}
  const consumer = new Consumer({ ...client, groupId, groupProtocol, ...classic })
  let stream
  let stopping = false
  process.once('SIGTERM', () => {
    stopping = true
    stream?.close()
  })
  while (!stopping) {
    const start = { mode: 'committed', fallbackMode: 'earliest', autocommit: false }
    stream = await consumer.consume({ topics: [topic], ...start })
    try {
      await printAndCommit(consumer, stream)
    } catch (error) {
      // A stream ends with the node that it reads from, and the next one goes on.
      console.error(error)
    }
  }
  await consumer.close()
}

// Its autocommit commits a fetch when it arrives, so a member that is killed would skip the rest.
async function printAndCommit(consumer, stream) {
  const printed = new Map()
  for await (const message of stream) {
    const { partition, offset, key, value, headers } = message
    print(partition, offset, key, value, [...headers])
    printed.set(partition, message)
    if (stream.readableLength > 0) continue
    const owned = consumer.assignments?.flatMap(({ partitions }) => partitions) ?? []
    await Promise.all(owned.map(partition => printed.get(partition)?.commit()))
    printed.clear()
  }
}

/** transactions.py describes this verb. */
async function transact(client, topic, ...values) {
  const producer = new Producer({ ...client, transactionalId: topic, idempotent: true })
  for (const value of values) {
    const transaction = await producer.beginTransaction()
    const messages = [0, 1].map(partition => ({ topic, partition, value: Buffer.from(value) }))
    await transaction.send({ messages })
    await (value.startsWith('abort') ? transaction.abort() : transaction.commit())
  }
  await producer.close()
}

const [verb, addresses, ...words] = process.argv.slice(2)
const client = { clientId: 'checks', bootstrapBrokers: addresses.split(',') }
await { create, settings, produce, consume, transact }[verb](client, ...words)
