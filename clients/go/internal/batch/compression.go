package batch

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"

	"openmessaging/oms/internal/wire"
)

const (
	maxWindow = 8 << 20
	// leastCompressed is the size below which the zstd encoder would not state the content size, as it must.
	leastCompressed = 256
)

// The options are constants, so the constructors cannot fail. With a concurrency of 1 they start no goroutines.
var (
	zstdEncoders = sync.Pool{New: func() any {
		encoder, _ := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(1<<20), zstd.WithEncoderCRC(false))
		return encoder
	}}
	zstdDecoders = sync.Pool{New: func() any {
		decoder, _ := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxWindow))
		return decoder
	}}
)

// compress returns the compressed records, or nil if they would be no smaller.
func compress(codec uint8, records []byte) []byte {
	if len(records) < leastCompressed {
		return nil
	}
	var compressed []byte
	if codec == Zstd {
		encoder := zstdEncoders.Get().(*zstd.Encoder)
		defer zstdEncoders.Put(encoder)
		compressed = encoder.EncodeAll(records, nil)
	} else {
		var buffer bytes.Buffer
		w := lz4.NewWriter(&buffer)
		err := w.Apply(lz4.BlockSizeOption(lz4.Block256Kb), lz4.SizeOption(uint64(len(records))), lz4.ChecksumOption(false))
		if err == nil {
			_, err = w.Write(records)
		}
		if err != nil || w.Close() != nil {
			return nil
		}
		compressed = buffer.Bytes()
	}
	if len(compressed) >= len(records) {
		return nil
	}
	return compressed
}

func decompress(codec uint8, payload []byte) (records []byte, err error) {
	switch codec {
	case 0:
		return payload, nil
	case Zstd:
		records, err = readZstd(payload)
	case LZ4:
		records, err = readLZ4(payload)
	default:
		return nil, &wire.Failure{
			Code:     wire.CodeBadRequest,
			Class:    "OMSUnsupportException",
			Reason:   fmt.Sprintf("a batch of messages has the unknown compression %d", codec),
			NextStep: "Upgrade the client",
		}
	}
	if err != nil {
		return nil, Damaged("it cannot be decompressed: %v", err)
	}
	return records, nil
}

// readZstd decodes as a stream, because DecodeAll allocates whatever size the frame states.
func readZstd(payload []byte) ([]byte, error) {
	var header zstd.Header
	if err := header.Decode(payload); err != nil {
		return nil, err
	}
	decoder := zstdDecoders.Get().(*zstd.Decoder)
	defer zstdDecoders.Put(decoder)
	defer decoder.Reset(nil)
	if err := decoder.Reset(bytes.NewReader(payload)); err != nil {
		return nil, err
	}
	return readStated(decoder, header.FrameContentSize)
}

func readLZ4(payload []byte) ([]byte, error) {
	r := lz4.NewReader(bytes.NewReader(payload))
	if _, err := r.Read(nil); err != nil { // reads the frame's header
		return nil, err
	}
	return readStated(r, uint64(r.Size()))
}

// readStated reads r to its end, which must come after the stated size unless that is 0. Memory grows with
// the bytes that really come.
func readStated(r io.Reader, stated uint64) ([]byte, error) {
	if stated > MaxRecordBytes {
		return nil, fmt.Errorf("it states %d bytes", stated)
	}
	limit, first := MaxRecordBytes, 64<<10
	if stated > 0 {
		limit, first = int(stated), 2<<20
	}
	b := make([]byte, 0, min(limit+1, first))
	for {
		n, err := r.Read(b[len(b):cap(b)])
		switch b = b[:len(b)+n]; {
		case len(b) > limit:
			return nil, fmt.Errorf("it has more than %d bytes", limit)
		case err == io.EOF && stated > 0 && len(b) < limit:
			return nil, errors.New("it has fewer bytes than it states")
		case err == io.EOF:
			return b, nil
		case err != nil:
			return nil, err
		case len(b) == cap(b):
			b = append(make([]byte, 0, min(limit+1, 3*len(b))), b...)
		}
	}
}
