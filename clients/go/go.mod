module openmessaging/oms

go 1.27

require (
	github.com/klauspost/compress v1.21.1
	github.com/pierrec/lz4/v4 v4.2.1
	github.com/tinylib/msgp v1.6.5
)

require github.com/philhofer/fwd v1.2.1 // indirect
