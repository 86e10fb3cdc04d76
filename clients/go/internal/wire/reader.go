package wire

import (
	"errors"
	"fmt"
	"unicode/utf8"

	"github.com/tinylib/msgp/msgp"
)

const (
	maxDepth = 32
	// maxElements bounds the lists and maps of one body, since one byte can decode to a hundred.
	maxElements = 1 << 20
)

var errNotUTF8 = errors.New("a string is not UTF-8")

// Reader reads MessagePack. After its first error it returns zero values, so one check at the end is enough.
type Reader struct {
	rest     []byte
	err      error
	elements int
}

// NewReader returns a reader of b.
func NewReader(b []byte) *Reader { return &Reader{rest: b} }

// Err returns the first error.
func (r *Reader) Err() error { return r.err }

// End returns the first error. Bytes that are left over are one.
func (r *Reader) End() error {
	if len(r.rest) > 0 {
		r.Fail(fmt.Errorf("%d bytes follow the last value", len(r.rest)))
	}
	return r.err
}

// Fail stops the reader with an error, unless it has one.
func (r *Reader) Fail(err error) {
	if r.err == nil {
		r.err = err
	}
	r.rest = nil
}

func (r *Reader) advance(rest []byte, err error) {
	r.rest = rest
	if err != nil {
		r.Fail(err)
	}
}

// Nil consumes the next value if it is nil.
func (r *Reader) Nil() bool {
	if len(r.rest) > 0 && r.rest[0] == 0xc0 {
		r.rest = r.rest[1:]
		return true
	}
	return false
}

// Bool reads a boolean.
func (r *Reader) Bool() bool {
	v, rest, err := msgp.ReadBoolBytes(r.rest)
	r.advance(rest, err)
	return v
}

// Int reads an integer.
func (r *Reader) Int() int64 {
	v, rest, err := msgp.ReadInt64Bytes(r.rest)
	r.advance(rest, err)
	return v
}

// Float reads a float, or an integer in its place.
func (r *Reader) Float() float64 {
	if t := msgp.NextType(r.rest); t == msgp.IntType || t == msgp.UintType {
		return float64(r.Int())
	}
	v, rest, err := msgp.ReadFloat64Bytes(r.rest)
	r.advance(rest, err)
	return v
}

// TextBytes reads a text without copying it.
func (r *Reader) TextBytes() []byte {
	v, rest, err := msgp.ReadStringZC(r.rest)
	if err == nil && !utf8.Valid(v) {
		err = errNotUTF8
	}
	r.advance(rest, err)
	return v
}

// Text reads a text.
func (r *Reader) Text() string { return string(r.TextBytes()) }

// Bytes reads bytes without copying them. Appending to them does not touch their neighbours.
func (r *Reader) Bytes() []byte {
	v, rest, err := msgp.ReadBytesZC(r.rest)
	r.advance(rest, err)
	return v[:len(v):len(v)]
}

// Array reads the header of an array.
func (r *Reader) Array() int { return r.count(msgp.ReadArrayHeaderBytes(r.rest)) }

// Map reads the header of a map.
func (r *Reader) Map() int { return r.count(msgp.ReadMapHeaderBytes(r.rest)) }

func (r *Reader) count(n uint32, rest []byte, err error) int {
	if err == nil && int64(n) > int64(len(rest)) {
		err = fmt.Errorf("%d elements are stated, and %d bytes follow", n, len(rest))
	}
	if r.advance(rest, err); err != nil {
		return 0
	}
	return int(n)
}

// reserve admits n more elements that will take memory.
func (r *Reader) reserve(n int) int {
	if r.elements += n; r.elements > maxElements {
		r.Fail(fmt.Errorf("there are more than %d elements", maxElements))
		return 0
	}
	return n
}

// fields reads the header of a structure that is an array.
func (r *Reader) fields(required int) int {
	n := r.Array()
	if n < required {
		r.Fail(fmt.Errorf("an array has %d fields instead of %d", n, required))
		return 0
	}
	return n
}

// require checks that the lowest bits of seen, one for each required field of a map, are set.
func (r *Reader) require(seen uint64, required int, name string) {
	if seen != 1<<required-1 {
		r.Fail(fmt.Errorf("a field of %s is missing", name))
	}
}

// Skip passes over n values. It counts where msgp.Skip would recurse, so nesting costs no stack.
func (r *Reader) Skip(n int) {
	for ; n > 0 && r.err == nil; n-- {
		switch msgp.NextType(r.rest) {
		case msgp.ArrayType:
			n += r.Array()
		case msgp.MapType:
			n += 2 * r.Map()
		default:
			r.advance(msgp.Skip(r.rest))
		}
	}
}

// Raw returns the next value as it is encoded.
func (r *Reader) Raw() []byte {
	from := r.rest
	if r.Skip(1); r.err != nil {
		return nil
	}
	return from[:len(from)-len(r.rest)]
}

// Scalar reads a string, []byte, bool, int64 or float64.
func (r *Reader) Scalar() any {
	switch msgp.NextType(r.rest) {
	case msgp.StrType:
		return r.Text()
	case msgp.BinType:
		return r.Bytes()
	case msgp.BoolType:
		return r.Bool()
	case msgp.Float32Type, msgp.Float64Type:
		return r.Float()
	}
	return r.Int()
}

// Any reads nil, a scalar, a []any or a map[string]any.
func (r *Reader) Any() any { return r.nested(maxDepth) }

func (r *Reader) nested(depth int) any {
	if depth == 0 {
		r.Fail(fmt.Errorf("values are nested more than %d deep", maxDepth))
	}
	if r.err != nil || r.Nil() {
		return nil
	}
	inner := func(r *Reader) any { return r.nested(depth - 1) }
	switch msgp.NextType(r.rest) {
	case msgp.ArrayType:
		return readList(inner)(r)
	case msgp.MapType:
		return readMap((*Reader).Text, inner)(r)
	}
	return r.Scalar()
}
