package wire

import (
	"maps"
	"slices"
)

// The generated code composes these functions for the types that consist of others.

// Pair is an array of two.
type Pair[A, B any] struct {
	First  A
	Second B
}

// Triple is an array of three.
type Triple[A, B, C any] struct {
	First  A
	Second B
	Third  C
}

func readStruct[T any, P interface {
	*T
	Decoder
}](r *Reader) (v T) {
	P(&v).Decode(r)
	return v
}

func writeStruct[T Encoder](w *Writer, v T) { v.Encode(w) }

func readList[T any](read func(*Reader) T) func(*Reader) []T {
	return func(r *Reader) []T {
		n := r.reserve(r.Array())
		list := make([]T, 0, min(n, 64))
		for ; n > 0 && r.err == nil; n-- {
			list = append(list, read(r))
		}
		return list
	}
}

func writeList[T any](write func(*Writer, T)) func(*Writer, []T) {
	return func(w *Writer, list []T) {
		w.Array(len(list))
		for _, each := range list {
			write(w, each)
		}
	}
}

func readMap[V any](key func(*Reader) string, value func(*Reader) V) func(*Reader) map[string]V {
	return func(r *Reader) map[string]V {
		entries := map[string]V{}
		for n := r.reserve(r.Map()); n > 0 && r.err == nil; n-- {
			name := key(r)
			entries[name] = value(r)
		}
		return entries
	}
}

func writeMap[V any](key func(*Writer, string), value func(*Writer, V)) func(*Writer, map[string]V) {
	return func(w *Writer, entries map[string]V) {
		w.Map(len(entries))
		for _, name := range slices.Sorted(maps.Keys(entries)) {
			key(w, name)
			value(w, entries[name])
		}
	}
}

func readPointer[T any](read func(*Reader) T) func(*Reader) *T {
	return func(r *Reader) *T {
		if r.Nil() {
			return nil
		}
		v := read(r)
		return &v
	}
}

func writePointer[T any](write func(*Writer, T)) func(*Writer, *T) {
	return func(w *Writer, v *T) {
		if v == nil {
			w.Nil()
		} else {
			write(w, *v)
		}
	}
}

func readNilable[T any](read func(*Reader) []T) func(*Reader) []T {
	return func(r *Reader) []T {
		if r.Nil() {
			return nil
		}
		return read(r)
	}
}

func writeNilable[T any](write func(*Writer, []T)) func(*Writer, []T) {
	return func(w *Writer, v []T) {
		if v == nil {
			w.Nil()
		} else {
			write(w, v)
		}
	}
}

func readPair[A, B any](a func(*Reader) A, b func(*Reader) B) func(*Reader) Pair[A, B] {
	return func(r *Reader) Pair[A, B] {
		n := r.fields(2)
		v := Pair[A, B]{a(r), b(r)}
		r.Skip(n - 2)
		return v
	}
}

func writePair[A, B any](a func(*Writer, A), b func(*Writer, B)) func(*Writer, Pair[A, B]) {
	return func(w *Writer, v Pair[A, B]) {
		w.Array(2)
		a(w, v.First)
		b(w, v.Second)
	}
}

func readTriple[A, B, C any](a func(*Reader) A, b func(*Reader) B, c func(*Reader) C) func(*Reader) Triple[A, B, C] {
	return func(r *Reader) Triple[A, B, C] {
		n := r.fields(3)
		v := Triple[A, B, C]{a(r), b(r), c(r)}
		r.Skip(n - 3)
		return v
	}
}

func writeTriple[A, B, C any](a func(*Writer, A), b func(*Writer, B), c func(*Writer, C)) func(*Writer, Triple[A, B, C]) {
	return func(w *Writer, v Triple[A, B, C]) {
		w.Array(3)
		a(w, v.First)
		b(w, v.Second)
		c(w, v.Third)
	}
}
