// kafkajs under the checks. Codecs but gzip come from elsewhere, as its documentation says.

import { promisify } from 'node:util'
import zlib from 'node:zlib'
import kafkajs from 'kafkajs'
import snappy from 'kafkajs-snappy'
import lz4 from 'lz4-napi'
import { groups, print } from './lines.mjs'

const { CompressionCodecs, CompressionTypes, ConfigResourceTypes, Kafka } = kafkajs

const codec = (compress, decompress) => () => ({
  compress: encoder => compress(encoder.buffer),
  decompress
})
CompressionCodecs[CompressionTypes.Snappy] = snappy
CompressionCodecs[CompressionTypes.LZ4] = codec(lz4.compressFrame, lz4.decompressFrame)
CompressionCodecs[CompressionTypes.ZSTD] = codec(
  promisify(zlib.zstdCompress),
  promisify(zlib.zstdDecompress)
)

const CODECS = { none: 'None', gzip: 'GZIP', snappy: 'Snappy', lz4: 'LZ4', zstd: 'ZSTD' }

async function create(kafka, topic, partitions) {
  const admin = kafka.admin()
  await admin.connect()
  await admin.createTopics({ topics: [{ topic, numPartitions: Number(partitions) }] })
  await admin.disconnect()
}

async function settings(kafka, name) {
  const admin = kafka.admin()
  await admin.connect()
  const resources = [{ type: ConfigResourceTypes.TOPIC, name }]
  const described = await admin.describeConfigs({ resources, includeSynonyms: false })
  for (const setting of described.resources[0].configEntries) {
    console.log(`${setting.configName}=${setting.configValue}`)
  }
  await admin.disconnect()
}

async function produce(kafka, topic, codec) {
  const producer = kafka.producer({ idempotent: true, maxInFlightRequests: 1 })
  await producer.connect()
  const compression = CompressionTypes[CODECS[codec]]
  for await (const records of groups()) {
    const messages = records.map(it => ({ ...it, headers: grouped(it.headers) }))
    await producer.send({ topic, compression, messages })
  }
  await producer.disconnect()
}

/** A name that repeats has a list of values. */
function grouped(headers) {
  const values = {}
  for (const [name, value] of headers) (values[name] ??= []).push(value)
  return values
}

async function consume(kafka, topic, groupId) {
  const consumer = kafka.consumer({ groupId, sessionTimeout: 6_000, heartbeatInterval: 1_000 })
  await consumer.connect()
  await consumer.subscribe({ topic, fromBeginning: true })
  await consumer.run({
    eachMessage: async ({ partition, message }) => {
      const pairs = Object.entries(message.headers)
      const headers = pairs.flatMap(([name, values]) => [values].flat().map(value => [name, value]))
      print(partition, message.offset, message.key, message.value, headers)
    }
  })
  process.once('SIGTERM', () => consumer.disconnect())
}

/** versions.py describes this verb. */
async function contend(kafka, topic, key, writers) {
  let newest = 0
  process.stdin.resume()
  const write = async (_, writer) => {
    const producer = kafka.producer({ idempotent: true })
    await producer.connect()
    while (!process.stdin.readableEnded) {
      const version = newest
      const headers = { 'quipu-expected-version': `${version}` }
      let outcome = 'acknowledged'
      try {
        await producer.send({ topic, messages: [{ key, value: `${writer}-${version}`, headers }] })
      } catch (error) {
        if (error.type !== 'INVALID_RECORD') throw error
        outcome = 'conflict'
      }
      console.log(`${outcome} ${writer} ${version}`)
      newest = Math.max(newest, version + 1)
    }
    await producer.disconnect()
  }
  await Promise.all(Array.from({ length: Number(writers) }, write))
}

/** transactions.py describes this verb. */
async function transact(kafka, topic, ...values) {
  const producer = kafka.producer({ transactionalId: topic, idempotent: true })
  await producer.connect()
  for (const value of values) {
    const transaction = await producer.transaction()
    await transaction.send({ topic, messages: [0, 1].map(partition => ({ partition, value })) })
    await (value.startsWith('abort') ? transaction.abort() : transaction.commit())
  }
  await producer.disconnect()
}

const [verb, addresses, ...words] = process.argv.slice(2)
// Its log would go to standard output, where the records are.
const logCreator = () => ({ label, log }) => console.error(label, log.message, log.error ?? '')
const kafka = new Kafka({ brokers: addresses.split(','), logCreator })
await { create, settings, produce, consume, contend, transact }[verb](kafka, ...words)
