package oms

import (
	"context"
	"strings"
	"testing"
)

// This only builds settings, and dials nothing.
func TestAKeyGoesUnencryptedOnlyToThisMachine(t *testing.T) {
	for url, want := range map[string]Code{
		"oms://127.0.0.1,localhost,[::1]":      0,
		"oms://127.0.0.1,192.0.2.1":            CodeBadParameter,
		"oms://192.0.2.1?TLS=true":             0,
		"oms://192.0.2.1?ALLOW_CLEARTEXT=true": 0,
	} {
		at, _ := parseURL(url)
		s := &settings{attributes: at.options}
		WithAccountKey("secret")(s)
		_, err := s.linkConfig(at)
		same(t, url, codeOf(err), want)
	}
}

func TestWhatIsLackingIsRefusedByName(t *testing.T) {
	_, driverErr := Connect(context.Background(), "oms:memory:")
	optionErr := (&settings{attributes: map[string]string{"COLOUR": "red"}}).checkAttributes()
	_, patternErr := new(AccessPoint).CreatePullConsumer(ConsumerConfig{}, "orders.*")
	for name, err := range map[string]error{"memory": driverErr, "COLOUR": optionErr, "pattern": patternErr} {
		if err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("%s gives %v", name, err)
		}
	}
}
