package main

import (
	"encoding/binary"
	"hash/crc32"
	"slices"
	"strings"
	"time"
)

// Batch encodes one event as a record batch of Kafka, without a key or a producer id
// (docs/formats/record-batch.md). Go's varints are zigzag-encoded, as Kafka's are.
func Batch(eventType, data string, tags ...string) []byte {
	record := []byte{0, 0, 0}                // attributes, timestamp delta, offset delta
	record = binary.AppendVarint(record, -1) // no key
	record = appendField(record, data)
	record = binary.AppendVarint(record, 2) // header count
	record = appendField(appendField(record, "ce_type"), eventType)
	record = appendField(appendField(record, "ce_tags"), strings.Join(tags, ","))

	order, now := binary.BigEndian, uint64(time.Now().UnixMilli())
	body := order.AppendUint16(nil, 0)                      // attributes: no compression
	body = order.AppendUint32(body, 0)                      // last offset delta
	body = order.AppendUint64(body, now)                    // base timestamp
	body = order.AppendUint64(body, now)                    // max timestamp
	body = append(body, slices.Repeat([]byte{0xff}, 14)...) // producer id, epoch, sequence: -1
	body = order.AppendUint32(body, 1)                      // record count
	body = appendField(body, string(record))

	batch := order.AppendUint64(nil, 0)                        // base offset
	batch = order.AppendUint32(batch, uint32(4+1+4+len(body))) // length of the rest
	batch = order.AppendUint32(batch, 0xffffffff)              // leader epoch: -1
	batch = append(batch, 2)                                   // version
	batch = order.AppendUint32(batch, crc32.Checksum(body, crc32.MakeTable(crc32.Castagnoli)))
	return append(batch, body...)
}

func appendField(to []byte, field string) []byte {
	return append(binary.AppendVarint(to, int64(len(field))), field...)
}
