package oms

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strconv"
	"time"

	"openmessaging/oms/internal/link"
)

// Option is a setting of [Connect]. It overrides an option in the URL. A nil Option is ignored.
type Option func(*settings)

type settings struct {
	attributes map[string]string
	key        func(context.Context) (string, error)
	tls        *tls.Config
	log        *slog.Logger
	namespace  string
}

// WithAttributes sets the standard's attributes, as options in the URL do. Unknown names are refused.
//
//	ACCOUNT_ID, ACCOUNT_KEY   the user, and a password, token or JWT
//	TLS                       "true" for TLS with the system's authorities
//	TLS_AUTHORITY             a PEM file of authorities; turns TLS on
//	TLS_CERTIFICATE, TLS_KEY  PEM files of the client's certificate; turn TLS on
//	ALLOW_CLEARTEXT           "true" lets the key go to another machine without TLS
//	OPERATION_TIMEOUT         milliseconds, see WithOperationTimeout
//	CONSUMER_ID, PRODUCER_ID  the group of consumers, and the id of producers, that name none
func WithAttributes(attributes map[string]string) Option {
	return func(s *settings) { maps.Copy(s.attributes, attributes) }
}

// WithAccountKey sets the password of the URL's account, or a token or JWT.
func WithAccountKey(key string) Option {
	return func(s *settings) { s.attributes["ACCOUNT_KEY"] = key }
}

// WithAccountKeyFunc sets a function that is asked for the key before each connection. It must return when its
// context ends.
func WithAccountKeyFunc(key func(context.Context) (string, error)) Option {
	return func(s *settings) { s.key = key }
}

// WithTLS turns TLS on. Files that attributes name are added to a copy of config, which may be nil.
func WithTLS(config *tls.Config) Option {
	return func(s *settings) { s.tls = cmp.Or(config.Clone(), new(tls.Config)) }
}

// WithOperationTimeout sets the time limit of calls whose context has no deadline. The default is 30 seconds.
func WithOperationTimeout(timeout time.Duration) Option {
	return func(s *settings) { s.attributes["OPERATION_TIMEOUT"] = strconv.FormatInt(timeout.Milliseconds(), 10) }
}

// WithNamespace sets the namespace of bare queue names.
func WithNamespace(namespace string) Option { return func(s *settings) { s.namespace = namespace } }

// WithLogger sets the logger of lost connections, and of failures that no call can return. The default is
// [slog.Default].
func WithLogger(logger *slog.Logger) Option { return func(s *settings) { s.log = logger } }

func (s *settings) checkAttributes() error {
	for _, name := range slices.Sorted(maps.Keys(s.attributes)) {
		switch value := s.attributes[name]; name {
		case "TLS", "ALLOW_CLEARTEXT":
			if _, err := strconv.ParseBool(value); err != nil {
				return badArgument(name, "%s is %q, not true or false", name, value)
			}
		case "ACCOUNT_ID", "ACCOUNT_KEY", "TLS_AUTHORITY", "TLS_CERTIFICATE", "TLS_KEY", "OPERATION_TIMEOUT",
			"CONSUMER_ID", "PRODUCER_ID":
		default:
			return badArgument(name, "this client has no attribute %q", name).advise("See oms.WithAttributes")
		}
	}
	return nil
}

func (s *settings) flag(name string) bool {
	on, _ := strconv.ParseBool(s.attributes[name])
	return on
}

func (s *settings) timeout() (time.Duration, error) {
	text, given := s.attributes["OPERATION_TIMEOUT"]
	if !given {
		return 30 * time.Second, nil
	}
	ms, err := strconv.ParseInt(text, 10, 41) // so that the duration does not overflow
	if err != nil || ms <= 0 {
		return 0, badArgument("OPERATION_TIMEOUT", "OPERATION_TIMEOUT is %q, not a number of milliseconds over 0", text)
	}
	return time.Duration(ms) * time.Millisecond, nil
}

// loadTLS reads the files anew, so that a new connection has a renewed certificate.
func (s *settings) loadTLS() (*tls.Config, error) {
	config := cmp.Or(s.tls.Clone(), new(tls.Config))
	if path := s.attributes["TLS_AUTHORITY"]; path != "" {
		pem, err := os.ReadFile(path)
		if err != nil {
			return nil, badArgument("TLS_AUTHORITY", "TLS_AUTHORITY cannot be read: %v", err).because(err)
		}
		if config.RootCAs = x509.NewCertPool(); !config.RootCAs.AppendCertsFromPEM(pem) {
			return nil, badArgument("TLS_AUTHORITY", "%s holds no certificate in PEM", path)
		}
	}
	if path, key := s.attributes["TLS_CERTIFICATE"], s.attributes["TLS_KEY"]; path+key != "" {
		pair, err := tls.LoadX509KeyPair(path, cmp.Or(key, path))
		if err != nil {
			return nil, badArgument("TLS_CERTIFICATE", "TLS_CERTIFICATE and TLS_KEY cannot be read: %v", err).because(err)
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config, nil
}

func (s *settings) linkConfig(at location) (link.Config, error) {
	config := link.Config{
		Hosts: at.hosts, Account: s.attributes["ACCOUNT_ID"], Region: at.region,
		Software: "openmessaging-go/" + Version, Client: bornHost(), Logger: s.log,
	}
	if s.tls != nil || s.flag("TLS") || s.attributes["TLS_AUTHORITY"]+s.attributes["TLS_CERTIFICATE"]+s.attributes["TLS_KEY"] != "" {
		if _, err := s.loadTLS(); err != nil {
			return config, err
		}
		config.TLS = s.loadTLS
	}
	fixed := s.attributes["ACCOUNT_KEY"]
	if (fixed != "" || s.key != nil) && config.TLS == nil && !s.flag("ALLOW_CLEARTEXT") {
		for _, host := range at.hosts {
			if !link.IsLocal(host) {
				return config, badArgument("TLS", "the key would go to %s unencrypted", host).
					advise("Turn TLS on, or set ALLOW_CLEARTEXT=true on a network that you trust")
			}
		}
	}
	config.Key = func(ctx context.Context) (string, error) {
		key := fixed
		if s.key == nil {
			return key, nil
		}
		err := contain(s.log, "the key function", func() (err error) {
			key, err = s.key(ctx)
			return err
		})
		return key, err
	}
	return config, nil
}
