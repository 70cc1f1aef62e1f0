// Package keyspb has the messages of proto/proto/keys.proto. `go generate ./...` writes them again, and needs protoc.
package keyspb

//go:generate sh -c "protoc --plugin=protoc-gen-go=\"$DOLLAR(go tool -n protoc-gen-go)\" @protoc.flags"
