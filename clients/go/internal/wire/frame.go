// Package wire encodes and decodes the frames of spec/protocol.md. It does no I/O of its own.
package wire

import (
	"encoding/binary"
	"fmt"
	"io"
)

// Kind is the kind of a frame.
type Kind uint8

const (
	headerBytes = 12
	// firstReserve is the most that a frame's length alone makes a reader allocate.
	firstReserve = 1 << 20
)

// Frame is a frame whose body is still encoded.
type Frame struct {
	Kind    Kind
	Request uint32
	Body    []byte
}

// Encoder is a value that can be written.
type Encoder interface{ Encode(*Writer) }

// Decoder is a value that can be read.
type Decoder interface{ Decode(*Reader) }

// Operation holds the arguments of a CALL, and takes its result.
type Operation interface {
	Encoder
	Traits() Traits
	DecodeResult(*Reader)
}

// Traits are the facts about an operation that decide what happens to it after a disconnect.
type Traits struct {
	Name       string
	Repeatable bool
	// DoneCode and DoneField describe the error of a repeat whose first attempt succeeded.
	DoneCode  int64
	DoneField string
}

// ReadFrame reads a frame of at most limit bytes. The body is newly allocated.
func ReadFrame(r io.Reader, limit int) (Frame, error) {
	var header [headerBytes]byte
	if _, err := io.ReadFull(r, header[:4]); err != nil {
		return Frame{}, err
	}
	length := int64(binary.BigEndian.Uint32(header[:]))
	if length < headerBytes-4 || length > int64(limit) {
		return Frame{}, fmt.Errorf("a frame states a length of %d bytes, not 8 to %d", length, limit)
	}
	if _, err := io.ReadFull(r, header[4:]); err != nil {
		return Frame{}, err
	}
	size := int(length) - (headerBytes - 4)
	body := make([]byte, min(size, firstReserve))
	for filled := 0; ; {
		if _, err := io.ReadFull(r, body[filled:]); err != nil {
			return Frame{}, err
		}
		if filled = len(body); filled == size {
			return Frame{Kind(header[4]), binary.BigEndian.Uint32(header[8:]), body}, nil
		}
		larger := make([]byte, min(size, 4*filled))
		copy(larger, body)
		body = larger
	}
}

// Decode reads the whole body into v. The bytes in v share the body's memory.
func (f Frame) Decode(v Decoder) error {
	r := NewReader(f.Body)
	v.Decode(r)
	return r.End()
}

// DecodeResult reads the body of a RESULT into the operation.
func (f Frame) DecodeResult(into Operation) error {
	r := NewReader(f.Body)
	n := r.fields(1)
	into.DecodeResult(r)
	r.Skip(n - 1)
	return r.End()
}

// Failure is an error in the standard's terms. An empty Class or Kind follows from the other fields.
type Failure struct {
	Code                                 int64
	Class, Kind, Field, Reason, NextStep string
	Cause                                error
}

func (f *Failure) Error() string { return f.Reason }

func (f *Failure) Unwrap() error { return f.Cause }

// Failure returns the refusal as an error.
func (v Refusal) Failure() *Failure {
	return &Failure{v.Code, v.ClassName, Value(v.Kind), Value(v.Field), v.Reason, v.NextStep, nil}
}

// Value returns an optional value, or the zero value for nil.
func Value[T any](p *T) (v T) {
	if p != nil {
		v = *p
	}
	return v
}

// Optional returns a pointer to v, or nil for the zero value.
func Optional[T comparable](v T) *T {
	var zero T
	if v == zero {
		return nil
	}
	return &v
}
