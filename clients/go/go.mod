// The name .invalid is reserved, so no host can serve this module. README.md shows how to use it with `replace`.
module flotilla.invalid/flotilla

go 1.27.0

tool google.golang.org/protobuf/cmd/protoc-gen-go

require (
	google.golang.org/grpc v1.86.0
	google.golang.org/protobuf v1.36.12
)

require (
	golang.org/x/net v0.64.0 // indirect
	golang.org/x/sys v0.50.0 // indirect
	golang.org/x/text v0.44.0 // indirect
	google.golang.org/genproto/googleapis/rpc v0.0.0-20260921155816-b14227669459 // indirect
)
