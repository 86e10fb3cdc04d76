// Package batch writes and checks the envelope of spec/batch.md: header, checksum and compression.
package batch

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"hash/crc32"

	"github.com/tinylib/msgp/msgp"

	"openmessaging/oms/internal/wire"
)

// The limits of the format.
const (
	HeaderBytes    = 48
	MaxCount       = 1 << 20
	MaxRecordBytes = 256 << 20 // of all records together, decompressed
	MaxSequence    = 1<<40 - 1

	version = 1
)

// The bits of a batch's attributes.
const (
	Zstd       = 1
	LZ4        = 2
	HasKey     = 1 << 2
	HasOwnID   = 1 << 3
	Expires    = 1 << 4
	AtMostOnce = 1 << 5
	Sparse     = 1 << 7

	compressionMask = 3
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Checksum returns the CRC-32C of b.
func Checksum(b []byte) uint32 { return crc32.Checksum(b, castagnoli) }

// ID identifies a batch and its first message.
type ID struct {
	BornMS             int64
	Producer, Sequence uint64
}

// Text returns the id of the message at an index.
func (id ID) Text(index int) string {
	var b [16]byte
	producer := id.Producer & MaxSequence
	binary.BigEndian.PutUint64(b[:], uint64(id.BornMS)<<16|producer>>24)
	binary.BigEndian.PutUint64(b[8:], producer<<40|(id.Sequence+uint64(index))&MaxSequence)
	return hex.EncodeToString(b[:])
}

// Header is the fixed part of a batch.
type Header struct {
	ID
	Attributes  uint8
	Count       int
	LastDeltaMS uint32
	Epoch       uint32
}

// Begin starts a batch in an empty buffer. The caller appends count records, and calls Seal.
func Begin(buffer, shared []byte, count int) []byte {
	b := append(buffer[:0], make([]byte, HeaderBytes)...)
	binary.BigEndian.PutUint16(b[10:], uint16(len(shared)))
	return msgp.AppendArrayHeader(append(b, shared...), uint32(count))
}

// HeadBytes returns the size of a batch's header and shared headers.
func HeadBytes(b []byte) int { return HeaderBytes + int(binary.BigEndian.Uint16(b[10:])) }

// Seal completes a batch in place. It compresses as the attributes say, unless that saves nothing.
func Seal(b []byte, h Header) []byte {
	if codec, head := h.Attributes&compressionMask, HeadBytes(b); codec != 0 {
		if smaller := compress(codec, b[head:]); smaller != nil {
			b = append(b[:head], smaller...)
		} else {
			h.Attributes &^= compressionMask
		}
	}
	b[8], b[9] = version, h.Attributes
	binary.BigEndian.PutUint32(b[12:], uint32(h.Count))
	binary.BigEndian.PutUint64(b[16:], uint64(h.BornMS))
	binary.BigEndian.PutUint32(b[24:], h.LastDeltaMS)
	binary.BigEndian.PutUint64(b[28:], h.Producer)
	binary.BigEndian.PutUint32(b[36:], h.Epoch)
	binary.BigEndian.PutUint64(b[40:], h.Sequence)
	binary.BigEndian.PutUint32(b, uint32(len(b)-8))
	binary.BigEndian.PutUint32(b[4:], Checksum(b[8:]))
	return b
}

// Batch is a batch that has passed its checks, up to those of the MessagePack in it.
type Batch struct {
	Header
	Shared  []byte
	Records []byte // decompressed
}

// Damaged returns the error for a batch that cannot be read.
func Damaged(format string, arguments ...any) error {
	return &wire.Failure{
		Code:     wire.CodeStorageServiceError,
		Kind:     "damaged",
		Reason:   "a batch of messages is damaged: " + fmt.Sprintf(format, arguments...),
		NextStep: "Look into the server's log, and check its store",
	}
}

// Open checks a batch and decompresses it. The result may share the memory of b.
func Open(b []byte) (Batch, error) {
	if len(b) < HeaderBytes {
		return Batch{}, Damaged("it has only %d bytes", len(b))
	}
	if b[8] != version {
		return Batch{}, &wire.Failure{
			Code:     wire.CodeUnsupportedVersion,
			Reason:   fmt.Sprintf("a batch of messages has format %d, and this client reads %d", b[8], version),
			NextStep: "Upgrade the client",
		}
	}
	end, head := int64(binary.BigEndian.Uint32(b))+8, HeadBytes(b)
	if end > int64(len(b)) || end < int64(head) {
		return Batch{}, Damaged("it states %d bytes and has %d", end, len(b))
	}
	count := binary.BigEndian.Uint32(b[12:])
	if count < 1 || count > MaxCount {
		return Batch{}, Damaged("it states %d messages", count)
	}
	if Checksum(b[8:end]) != binary.BigEndian.Uint32(b[4:]) {
		return Batch{}, Damaged("its checksum is wrong")
	}
	records, err := decompress(b[9]&compressionMask, b[head:end])
	id := ID{int64(binary.BigEndian.Uint64(b[16:])), binary.BigEndian.Uint64(b[28:]), binary.BigEndian.Uint64(b[40:])}
	header := Header{id, b[9], int(count), binary.BigEndian.Uint32(b[24:]), binary.BigEndian.Uint32(b[36:])}
	return Batch{header, b[HeaderBytes:head], records}, err
}
