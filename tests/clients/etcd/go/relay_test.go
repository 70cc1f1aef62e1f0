package etcd

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"
)

// direction is one direction of all connections of a relay. While it is cut, neither data nor the end of a
// connection passes. Both arrive afterwards, as they do when TCP retransmits.
type direction struct {
	isCut atomic.Bool
	// delayed counts the reads whose data had to wait.
	delayed atomic.Int64
}

func (d *direction) copy(ctx context.Context, to, from net.Conn) {
	defer to.Close()
	buffer := make([]byte, 32<<10)
	for {
		size, readErr := from.Read(buffer)
		if size > 0 && d.isCut.Load() {
			d.delayed.Add(1)
		}
		for d.isCut.Load() && ctx.Err() == nil {
			time.Sleep(10 * time.Millisecond)
		}
		if _, writeErr := to.Write(buffer[:size]); readErr != nil || writeErr != nil {
			return
		}
	}
}

// relay forwards TCP connections from a fixed loopback address to a target that can be replaced.
type relay struct {
	address string
	// Inbound data go to the target, and outbound data come from it.
	inbound, outbound direction
	target            atomic.Pointer[relayTarget]
}

// relayTarget is a server. Its connections are closed when the context ends.
type relayTarget struct {
	address string
	ctx     context.Context
	cancel  context.CancelFunc
}

func startRelay(t *testing.T) *relay {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { listener.Close() })
	r := &relay{address: listener.Addr().String()}
	go func() {
		for {
			caller, err := listener.Accept()
			if err != nil {
				return
			}
			go r.serve(caller)
		}
	}()
	return r
}

// setTarget also closes the connections to the previous target.
func (r *relay) setTarget(t *testing.T, address string) {
	ctx, cancel := context.WithCancel(t.Context())
	if previous := r.target.Swap(&relayTarget{address, ctx, cancel}); previous != nil {
		previous.cancel()
	}
}

func (r *relay) serve(caller net.Conn) {
	defer caller.Close()
	target := r.target.Load()
	if target == nil {
		return
	}
	callee, err := net.Dial("tcp", target.address)
	if err != nil {
		return
	}
	context.AfterFunc(target.ctx, func() { callee.Close() })
	go r.inbound.copy(target.ctx, callee, caller)
	r.outbound.copy(target.ctx, caller, callee)
}

// cut interrupts the directions until the returned function is called.
func cut(directions ...*direction) (repair func()) {
	set := func(isCut bool) {
		for _, d := range directions {
			d.isCut.Store(isCut)
		}
	}
	set(true)
	return func() { set(false) }
}
