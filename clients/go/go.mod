module openmessaging/oms

go 1.23

require (
	github.com/klauspost/compress v1.18.4
	github.com/pierrec/lz4/v4 v4.1.35
	github.com/tinylib/msgp v1.4.0
)

require github.com/philhofer/fwd v1.2.0 // indirect
