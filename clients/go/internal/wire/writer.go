package wire

import (
	"encoding/binary"
	"fmt"
	"unicode/utf8"

	"github.com/tinylib/msgp/msgp"
)

// borrowBytes is the size from which a Writer refers to bytes instead of copying them.
const borrowBytes = 16 << 10

// Writer collects frames for one gathering write. The zero value is ready for use.
type Writer struct {
	own      []byte
	borrowed []borrowed
	extra    int // bytes in borrowed
	err      error
}

// borrowed is bytes that belong at a position of Writer.own.
type borrowed struct {
	at   int
	data []byte
}

// Frame appends a frame, or nothing if it cannot be encoded or has more than limit bytes. The body may be nil.
func (w *Writer) Frame(kind Kind, request uint32, body Encoder, limit int) error {
	before := *w
	w.own = binary.BigEndian.AppendUint32(append(w.own, 0, 0, 0, 0, byte(kind), 0, 0, 0), request)
	if operation, ok := body.(Operation); ok {
		w.Array(2)
		w.Text(operation.Traits().Name)
	}
	if body != nil {
		body.Encode(w)
	}
	length, err := w.Len()-before.Len()-4, w.err
	switch {
	case err != nil:
		err = &Failure{Code: CodeBadRequest, Reason: "the request cannot be encoded: " + err.Error()}
	case length > limit:
		err = &Failure{
			Code:     CodeMessageBodyTooLarge,
			Reason:   fmt.Sprintf("the request has %d bytes, and the server takes %d", length, limit),
			NextStep: "Send fewer messages at once",
		}
	default:
		binary.BigEndian.PutUint32(w.own[len(before.own):], uint32(length))
		return nil
	}
	clear(w.borrowed[len(before.borrowed):])
	*w = before
	return err
}

// Len returns the number of bytes written.
func (w *Writer) Len() int { return len(w.own) + w.extra }

// Buffers returns the bytes written, in pieces that are valid until Reset.
func (w *Writer) Buffers() [][]byte {
	pieces, from := make([][]byte, 0, 2*len(w.borrowed)+1), 0
	for _, each := range w.borrowed {
		pieces, from = append(pieces, w.own[from:each.at], each.data), each.at
	}
	return append(pieces, w.own[from:])
}

// Reset empties the writer, and keeps its memory unless that is much.
func (w *Writer) Reset() {
	clear(w.borrowed)
	*w = Writer{own: w.own[:0], borrowed: w.borrowed[:0]}
	if cap(w.own) > 4<<20 {
		w.own = nil
	}
}

// AppendInt appends an integer in its shortest form, which msgp.AppendInt64 does not use for positive ones.
func AppendInt(b []byte, v int64) []byte {
	if v >= 0 {
		return msgp.AppendUint64(b, uint64(v))
	}
	return msgp.AppendInt64(b, v)
}

// Nil writes nil.
func (w *Writer) Nil() { w.own = msgp.AppendNil(w.own) }

// Bool writes a boolean.
func (w *Writer) Bool(v bool) { w.own = msgp.AppendBool(w.own, v) }

// Int writes an integer.
func (w *Writer) Int(v int64) { w.own = AppendInt(w.own, v) }

// Float writes a float.
func (w *Writer) Float(v float64) { w.own = msgp.AppendFloat64(w.own, v) }

// Text writes a text.
func (w *Writer) Text(v string) {
	if !utf8.ValidString(v) {
		w.err = errNotUTF8
	}
	w.own = msgp.AppendString(w.own, v)
}

// Bytes writes bytes, which must not change until Reset.
func (w *Writer) Bytes(v []byte) {
	w.own = msgp.AppendBytesHeader(w.own, uint32(len(v)))
	w.Raw(v)
}

// Raw writes an encoded value, which must not change until Reset.
func (w *Writer) Raw(v []byte) {
	if len(v) < borrowBytes {
		w.own = append(w.own, v...)
		return
	}
	w.borrowed = append(w.borrowed, borrowed{len(w.own), v})
	w.extra += len(v)
}

// Array writes the header of an array.
func (w *Writer) Array(n int) { w.own = msgp.AppendArrayHeader(w.own, uint32(n)) }

// Map writes the header of a map.
func (w *Writer) Map(n int) { w.own = msgp.AppendMapHeader(w.own, uint32(n)) }

// Any writes an Encoder, or a value of a type that Reader.Any returns.
func (w *Writer) Any(value any) {
	switch v := value.(type) {
	case nil:
		w.Nil()
	case bool:
		w.Bool(v)
	case int64:
		w.Int(v)
	case float64:
		w.Float(v)
	case string:
		w.Text(v)
	case []byte:
		w.Bytes(v)
	case []any:
		writeList((*Writer).Any)(w, v)
	case map[string]any:
		writeMap((*Writer).Text, (*Writer).Any)(w, v)
	case Encoder:
		v.Encode(w)
	default:
		w.err = fmt.Errorf("a value has the type %T", value)
	}
}
