package rtnl

import (
	"context"
	"errors"
	"fmt"
	"syscall"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"causeway/tunnel/internal/namespace"
)

// Event is a netlink event that may have damaged a slot. A check then
// finds the actual damage.
type Event struct {
	Link int // index of the link that changed or lost an address, or 0
	Slot int // slot whose table lost a route, or -1 for any
}

// Watcher reports netlink events until it is stopped.
type Watcher struct {
	parse  func(syscall.NetlinkMessage) (Event, bool)
	Events chan Event
	socket *nl.NetlinkSocket
	cancel context.CancelFunc
	Ended  chan struct{}
}

// Watch subscribes to a network namespace's rtnetlink messages, and reports
// those that read accepts.
func Watch(space *namespace.Namespace, read func(syscall.NetlinkMessage) (Event, bool)) (*Watcher, error) {
	v := &Watcher{parse: read, Events: make(chan Event), Ended: make(chan struct{})}
	err := space.Run(func() error {
		var err error
		v.socket, err = nl.Subscribe(unix.NETLINK_ROUTE, unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR,
			unix.RTNLGRP_IPV6_IFADDR,
			unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_IPV4_RULE, unix.RTNLGRP_IPV6_RULE,
			unix.RTNLGRP_IPV4_NETCONF, unix.RTNLGRP_IPV6_NETCONF)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("watching links, addresses, routes and rules: %w", err)
	}
	var ctx context.Context
	ctx, v.cancel = context.WithCancel(context.Background())
	go v.run(ctx)
	return v, nil
}

// run reads until the socket is closed or fails.
func (v *Watcher) run(ctx context.Context) {
	defer close(v.Ended)
	for {
		messages, _, err := v.socket.Receive()
		if errors.Is(err, unix.ENOBUFS) {
			// Messages were lost, so check everything.
			if !v.emit(ctx, Event{Slot: -1}) {
				return
			}
			continue
		}
		if err != nil {
			return
		}
		for _, m := range messages {
			if l, ok := v.parse(m); ok && !v.emit(ctx, l) {
				return
			}
		}
	}
}

func (v *Watcher) emit(ctx context.Context, l Event) bool {
	select {
	case v.Events <- l:
		return true
	case <-ctx.Done():
		return false
	}
}

func (v *Watcher) Stop() {
	v.cancel()
	v.socket.Close()
	<-v.Ended
}
