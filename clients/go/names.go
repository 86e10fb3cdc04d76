package oms

import (
	"strings"
	"unicode"
	"unicode/utf8"
)

const (
	maxNameBytes       = 255
	maxDeadLetterBytes = 523
)

func printable(text string) bool {
	return utf8.ValidString(text) && !strings.ContainsFunc(text, func(r rune) bool { return !unicode.IsPrint(r) })
}

// checkName checks the name of a namespace, queue, group or producer. field says which it is.
func checkName(field, name string) error {
	limit, forbidden := maxNameBytes, `/\`
	if field == "queue" && strings.HasSuffix(name, ".dead-letter") {
		limit = maxDeadLetterBytes
	}
	if field == "namespace" {
		forbidden += ":"
	}
	switch {
	case name == "" || len(name) > limit:
		return badArgument(field, "the %s has %d bytes, not 1 to %d", field, len(name), limit)
	case !printable(name) || strings.ContainsAny(name, forbidden):
		return badArgument(field, "the %s %q has a character that is not printable, or one of %s", field, name, forbidden)
	case name == "." || name == ".." || strings.TrimSpace(name) != name:
		return badArgument(field, "the %s %q is only dots, or has a space at an end", field, name)
	}
	return nil
}

// fullName returns NAMESPACE://QUEUE for a bare or a full name.
func fullName(name, namespace string) (string, error) {
	if own, bare, found := strings.Cut(name, "://"); found {
		namespace, name = own, bare
	}
	if err := checkName("namespace", namespace); err != nil {
		return "", err
	}
	if err := checkName("queue", name); err != nil {
		return "", err
	}
	return namespace + "://" + name, nil
}
