// Package oms is the Go client of OpenMessaging. It speaks the native protocol of `oms serve`, to one server or to
// a cluster.
//
// [Connect] returns an [AccessPoint], which creates each [Producer], [PullConsumer], [PushConsumer],
// [StreamingConsumer] and [Service]. They work between their Start and their Stop, and share the access point's
// connection, which is restored when it breaks. Their zero values cannot be used.
//
// A call that waits takes a context. If that has no deadline, the access point's operation timeout applies, except
// to waiting for messages. Errors are of the type [*Error]. All methods are safe for concurrent use, unless their
// type says otherwise.
package oms

const (
	// Version is the version of this client.
	Version = "0.6.0-dev"
	// SpecVersion is the version of the standard that it implements.
	SpecVersion = "1.0.0"
)
