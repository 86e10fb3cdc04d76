OUT := ../../build/clients/go
FUZZ_SECONDS ?= 30
FUZZ := -run '^$$' -fuzztime $(FUZZ_SECONDS)s -fuzzminimizetime 5s -fuzz

.PHONY: build checked lint test fuzz format

build:
	go build -o $(OUT)/ ./cmd/adapter ./examples/flights-send ./examples/measure

checked:
	go build -race -o $(OUT)/adapter-checked ./cmd/adapter
	go build -race -o $(OUT)/flights-send-checked ./examples/flights-send
	go build -race -o $(OUT)/python-app-checked ./examples/python-app

lint:
	@unformatted=$$(gofmt -l .) && test -z "$$unformatted" || { echo "Run make format for: $$unformatted"; exit 1; }
	go vet ./...
	go run honnef.co/go/tools/cmd/staticcheck@v0.8.2 ./...

# Results are not cached, because they also depend on the server.
test:
	go test -race -count=1 ./...

fuzz:
	go test ./internal/wire $(FUZZ) FuzzFrame
	go test . $(FUZZ) FuzzBatch

format:
	gofmt -w .
