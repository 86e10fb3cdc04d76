// Package jobs has the formats of spec/tasks.md. It does no I/O.
package jobs

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"time"
)

// WriteCall returns the body of a task's message. With isChosen, it says that the sender has named the queue.
func WriteCall(args []any, kwargs map[string]any, ttl time.Duration, isChosen bool) ([]byte, error) {
	type call struct {
		Args    []any          `json:"args,omitempty"`
		Kwargs  map[string]any `json:"kwargs,omitempty"`
		TTL     float64        `json:"ttl,omitempty"`
		Routing string         `json:"routing,omitempty"`
	}
	routing := ""
	if isChosen {
		routing = "chosen"
	}
	body, err := json.Marshal(call{args, kwargs, ttl.Seconds(), routing})
	if err != nil || !mayHaveTags(body) {
		return body, err
	}
	var plain call
	if err := decode(body, &plain); err != nil {
		return nil, err
	}
	replaceMembers(plain.Args, escaped)
	replaceMembers(plain.Kwargs, escaped)
	return json.Marshal(plain)
}

// ReadResult decodes a value as plain JSON, unless into is nil.
func ReadResult(data []byte, into any) (err error) {
	if into == nil {
		return nil
	}
	if mayHaveTags(data) {
		var value any
		if err = decode(data, &value); err != nil {
			return err
		}
		if data, err = json.Marshal(untagged(value)); err != nil {
			return err
		}
	}
	return json.Unmarshal(data, into)
}

func mayHaveTags(data []byte) bool {
	return bytes.Contains(data, []byte(`"$`)) || bytes.Contains(data, []byte(`"\u0024`))
}

// decode keeps all digits of numbers.
func decode(data []byte, into any) error {
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	return decoder.Decode(into)
}

// replaceMembers changes an array or object in place, and returns the member of an object that has only one.
func replaceMembers(value any, change func(any) any) (name string, only any) {
	switch v := value.(type) {
	case []any:
		for i := range v {
			v[i] = change(v[i])
		}
	case map[string]any:
		for key := range v {
			if v[key] = change(v[key]); len(v) == 1 {
				return key, v[key]
			}
		}
	}
	return "", nil
}

// escaped keeps a worker from taking the application's data for a tag.
func escaped(value any) any {
	if name, inner := replaceMembers(value, escaped); strings.HasPrefix(name, "$") {
		return map[string]any{"$dict": [][]any{{name, inner}}}
	}
	return value
}

func untagged(value any) any {
	switch tag, inner := replaceMembers(value, untagged); tag {
	case "$datetime":
		moment, _, _ := strings.Cut(fmt.Sprint(inner), "[")
		return moment
	case "$dict":
		return objectOf(inner)
	case "$date", "$time", "$duration", "$decimal", "$uuid", "$path", "$bytes", "$float", "$tuple", "$set", "$frozenset":
		return inner
	}
	return value
}

// objectOf returns pairs as they are unless their keys can be the names of an object.
func objectOf(pairs any) any {
	list, isList := pairs.([]any)
	object := map[string]any{}
	for _, each := range list {
		if pair, _ := each.([]any); len(pair) == 2 {
			switch pair[0].(type) {
			case string, json.Number:
				object[fmt.Sprint(pair[0])] = pair[1]
			}
		}
	}
	if !isList || len(object) < len(list) {
		return pairs
	}
	return object
}
