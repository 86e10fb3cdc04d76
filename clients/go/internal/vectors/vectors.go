// Package vectors reads spec/vectors for the tests.
package vectors

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"testing"
)

// Load reads the file of that name. Numbers in an any become json.Number.
func Load[T any](t testing.TB, name string) (into T) {
	t.Helper()
	_, here, _, _ := runtime.Caller(0)
	text, err := os.ReadFile(filepath.Join(filepath.Dir(here), "../../../../spec/vectors", name+".json"))
	if err == nil {
		decoder := json.NewDecoder(bytes.NewReader(text))
		decoder.UseNumber()
		err = decoder.Decode(&into)
	}
	if err != nil {
		t.Fatal(err)
	}
	return into
}

// Hex is bytes that are written in hexadecimal.
type Hex []byte

// UnmarshalText decodes the digits.
func (h *Hex) UnmarshalText(text []byte) (err error) {
	*h, err = hex.DecodeString(string(text))
	return err
}

// Value returns the value of a property or header that is in the JSON form. An integer that fits no int64 is a
// uint64 if it fits that, and else nil.
func Value(form any) any {
	switch v := form.(type) {
	case json.Number:
		if n, err := v.Int64(); err == nil {
			return n
		}
		f, _ := v.Float64()
		return f
	case map[string]any:
		if text, is := v["binary"].(string); is {
			b, _ := base64.StdEncoding.DecodeString(text)
			return b
		}
		if text, is := v["double"].(string); is {
			f, _ := strconv.ParseFloat(text, 64)
			return f
		}
		text, _ := v["long"].(string)
		if n, err := strconv.ParseInt(text, 10, 64); err == nil {
			return n
		}
		if n, err := strconv.ParseUint(text, 10, 64); err == nil {
			return n
		}
		return nil
	}
	return form
}
