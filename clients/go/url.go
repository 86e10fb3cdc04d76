package oms

import (
	"net"
	"net/netip"
	"net/url"
	"regexp"
	"strconv"
	"strings"
)

const defaultPort = "7667"

var (
	driverPattern = regexp.MustCompile(`^oms:([A-Za-z][A-Za-z0-9+._-]*):(.*)$`)
	hostPattern   = regexp.MustCompile(`^(?:\[([^\]]+)\]|([^\s:/@\[\]?#]+))(?::([0-9]{1,5}))?$`)
)

// location is a parsed URL.
type location struct {
	driver, account, region, namespace string
	accessPoints                       string   // the hosts as they are written
	hosts                              []string // HOST:PORT
	options                            map[string]string
}

// badURL does not quote the URL, which may hold a password by mistake.
func badURL(reason string) error {
	return newError(CodeAccessPointURLIllegal, "url", "the URL is illegal: %s", reason).
		advise("Write oms://HOST[:PORT], or oms:oms://[ACCOUNT@]HOST[:PORT][,HOST...]/REGION[:NAMESPACE]")
}

// parseURL reads the URL of any driver, so that a wrong URL is told from one that this client cannot serve.
func parseURL(text string) (l location, err error) {
	if !printable(text) {
		return l, badURL("it has a character that is not printable")
	}
	rest, short := strings.CutPrefix(text, "oms://")
	if l.driver = "oms"; !short {
		match := driverPattern.FindStringSubmatch(text)
		if match == nil {
			return l, badURL("it does not begin with oms:// or oms:DRIVER:")
		}
		var slashes bool
		l.driver = match[1]
		rest, slashes = strings.CutPrefix(match[2], "//")
		switch {
		case l.driver == "memory" && !slashes, l.driver == "embedded" && slashes && strings.TrimSpace(rest) != "":
			return l, nil
		case !slashes || l.driver == "memory":
			return l, badURL("its driver is not followed by ://HOST")
		}
	}
	if l.driver == "oms" {
		var query string
		rest, query, _ = strings.Cut(rest, "?")
		if l.options, err = parseOptions(query); err != nil {
			return l, err
		}
	}
	rest, place, hasPlace := strings.Cut(rest, "/")
	if short && hasPlace {
		return l, badURL("it has a region and no driver")
	} else if short {
		place = "local"
	}
	var hasNamespace bool
	l.region, l.namespace, hasNamespace = strings.Cut(place, ":")
	if l.region == "" || strings.ContainsAny(l.region, " /@?#") {
		return l, badURL("it has no valid region")
	}
	if hasNamespace && checkName("namespace", l.namespace) != nil {
		return l, badURL("its namespace is not a valid name")
	}
	if account, hosts, found := strings.Cut(rest, "@"); found {
		if l.account, rest = strings.TrimSpace(account), hosts; l.account == "" {
			return l, badURL("its account is empty")
		}
		if l.driver == "oms" && strings.Contains(account, ":") {
			return l, badURL("it has a password, which belongs in WithAccountKey")
		}
	}
	written := strings.Split(rest, ",")
	for i, host := range written {
		written[i] = strings.TrimSpace(host)
		if host, err = parseHost(written[i]); err != nil {
			return l, err
		}
		l.hosts = append(l.hosts, host)
	}
	l.accessPoints = strings.Join(written, ",")
	return l, nil
}

func parseHost(text string) (string, error) {
	match := hostPattern.FindStringSubmatch(text)
	if match == nil {
		return "", badURL("a host is missing, or is not HOST[:PORT]")
	}
	if ip, err := netip.ParseAddr(match[1]); match[1] != "" && (err != nil || !ip.Is6()) {
		return "", badURL("brackets hold no IPv6 address")
	}
	port := defaultPort
	if match[3] != "" {
		number, _ := strconv.Atoi(match[3])
		if number < 1 || number > 65535 {
			return "", badURL("a port is not 1 to 65535")
		}
		port = strconv.Itoa(number)
	}
	return net.JoinHostPort(match[1]+match[2], port), nil
}

func parseOptions(query string) (map[string]string, error) {
	options := map[string]string{}
	for _, option := range strings.FieldsFunc(query, func(r rune) bool { return r == '&' }) {
		name, value, found := strings.Cut(option, "=")
		name, nameErr := url.PathUnescape(name)
		value, valueErr := url.PathUnescape(value)
		switch {
		case !found || nameErr != nil || valueErr != nil:
			return nil, badURL("an option is not NAME=VALUE, percent-encoded")
		case name == "ACCOUNT_KEY":
			return nil, badURL("it has ACCOUNT_KEY, which belongs in WithAccountKey")
		}
		options[name] = value
	}
	return options, nil
}
