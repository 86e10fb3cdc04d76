package wire

import (
	"bytes"
	"math"
	"reflect"
	"testing"

	"openmessaging/oms/internal/vectors"
)

type body interface {
	Encoder
	Decoder
}

type call interface {
	Operation
	Decoder
	EncodeResult(*Writer)
}

type frameVector struct {
	Kind    Kind
	Request uint32
	Bytes   vectors.Hex
}

type operationVector struct {
	Operation    string
	Call, Answer vectors.Hex
	Error        []any
}

func read(t *testing.T, b []byte) Frame {
	t.Helper()
	r := bytes.NewReader(b)
	frame, err := ReadFrame(r, len(b))
	if err != nil || r.Len() > 0 {
		t.Fatalf("%x: %v, with %d bytes left", b, err, r.Len())
	}
	return frame
}

// extends reports whether got is want, apart from later fields that the vector lacks.
func extends(got, want any) bool {
	switch want := want.(type) {
	case []any:
		list, is := got.([]any)
		for i := range want {
			is = is && (i < len(list) && extends(list[i], want[i]) || i >= len(list) && want[i] == nil)
		}
		return is
	case map[string]any:
		entries, is := got.(map[string]any)
		for name := range want {
			is = is && extends(entries[name], want[name])
		}
		return is
	case int64:
		return got == want || got == float64(want)
	}
	return reflect.DeepEqual(got, want)
}

// rewrites checks that a decoded value is encoded as the frame that it came from.
func rewrites(t *testing.T, frame Frame, v Encoder) {
	t.Helper()
	var w Writer
	if err := w.Frame(frame.Kind, frame.Request, v, math.MaxInt32); err != nil {
		t.Fatal(err)
	}
	again := read(t, bytes.Join(w.Buffers(), nil))
	got, want := NewReader(again.Body).Any(), NewReader(frame.Body).Any()
	if again.Kind != frame.Kind || again.Request != frame.Request || !extends(got, want) {
		t.Errorf("wrote %v\nwant  %v", got, want)
	}
}

func TestProtocolVectors(t *testing.T) {
	for _, v := range vectors.Load[[]frameVector](t, "protocol") {
		frame := read(t, v.Bytes)
		if frame.Kind != v.Kind || frame.Request != v.Request {
			t.Errorf("%x is read as %+v", v.Bytes, frame)
		}
		body := newBody(frame.Kind)
		if body != nil {
			if err := frame.Decode(body); err != nil {
				t.Fatalf("%x: %v", v.Bytes, err)
			}
		}
		rewrites(t, frame, body)
	}
}

type resultOf struct{ call call }

func (v resultOf) Encode(w *Writer) {
	w.Array(1)
	v.call.EncodeResult(w)
}

func TestOperationVectors(t *testing.T) {
	for _, v := range vectors.Load[[]operationVector](t, "operations") {
		t.Run(v.Operation, func(t *testing.T) {
			operation := newCall(v.Operation)
			if operation == nil {
				t.Skip("the client does not call it")
			}
			request, answer := read(t, v.Call), read(t, v.Answer)
			r := NewReader(request.Body)
			r.Array()
			r.Text()
			if operation.Decode(r); r.End() != nil {
				t.Fatal(r.Err())
			}
			rewrites(t, request, operation)
			var err error
			if body := newBody(answer.Kind); answer.Kind == KindResult {
				err = answer.DecodeResult(operation)
				rewrites(t, answer, resultOf{operation})
			} else {
				err = answer.Decode(body)
				rewrites(t, answer, body)
			}
			if err != nil {
				t.Error(err)
			}
		})
	}
}

// FuzzFrame reads a frame as the body of its kind, and as the result of an operation.
func FuzzFrame(f *testing.F) {
	for _, v := range vectors.Load[[]frameVector](f, "protocol") {
		f.Add([]byte(v.Bytes), "")
	}
	for _, v := range vectors.Load[[]operationVector](f, "operations") {
		f.Add([]byte(v.Answer), v.Operation)
	}
	f.Fuzz(func(t *testing.T, b []byte, name string) {
		frame, err := ReadFrame(bytes.NewReader(b), 64<<20)
		if err != nil {
			return
		}
		if operation := newCall(name); operation != nil {
			_ = frame.DecodeResult(operation)
		}
		if body := newBody(frame.Kind); body != nil && frame.Decode(body) == nil {
			if frame.Body = frame.Body[:len(frame.Body)-1]; frame.Decode(body) == nil {
				t.Error("the body is also read without its last byte")
			}
		}
	})
}

func TestDeepNestingIsAnError(t *testing.T) {
	deep := append(bytes.Repeat([]byte{0x91}, 1<<20), 0xc0)
	if (Frame{Body: deep}).Decode(new(Result)) == nil {
		t.Error("it was read")
	}
}
