package tunnel

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"syscall"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"causeway/identity"
)

// netlinkEvent is a netlink event that may have damaged a slot. A check then
// finds the actual damage.
type netlinkEvent struct {
	link int // index of the link that changed or lost an address, or 0
	slot int // slot whose table lost a route, or -1 for any
}

// parseSlotEvent parses an rtnetlink(7) message. ok is false if it is irrelevant.
func parseSlotEvent(m syscall.NetlinkMessage) (l netlinkEvent, ok bool) {
	switch m.Header.Type {
	case unix.RTM_NEWLINK, unix.RTM_DELLINK, unix.RTM_DELADDR: // Both headers have the index at offset 4.
		if len(m.Data) < 8 {
			return netlinkEvent{}, false
		}
		return netlinkEvent{link: int(binary.NativeEndian.Uint32(m.Data[4:])), slot: -1}, true
	case unix.RTM_DELRULE:
		return netlinkEvent{slot: -1}, true
	case unix.RTM_DELROUTE:
		slot := int(tableOf(m.Data)) - slotTable
		return netlinkEvent{slot: slot}, slot >= 0 && slot < identity.TunnelSlots
	}
	return netlinkEvent{}, false
}

// tableOf returns the table ID in a route message.
func tableOf(data []byte) uint32 {
	if len(data) < unix.SizeofRtMsg {
		return 0
	}
	attrs, err := nl.ParseRouteAttr(data[unix.SizeofRtMsg:])
	if err != nil {
		return 0
	}
	for _, a := range attrs {
		if a.Attr.Type == unix.RTA_TABLE && len(a.Value) >= 4 {
			return binary.NativeEndian.Uint32(a.Value)
		}
	}
	return uint32(data[4])
}

// watcher reports netlink events until it is stopped.
type watcher struct {
	parse  func(syscall.NetlinkMessage) (netlinkEvent, bool)
	events chan netlinkEvent
	socket *nl.NetlinkSocket
	cancel context.CancelFunc
	ended  chan struct{}
}

// watch subscribes to a network namespace's rtnetlink messages, and reports
// those that read accepts.
func watch(space *namespace, read func(syscall.NetlinkMessage) (netlinkEvent, bool)) (*watcher, error) {
	v := &watcher{parse: read, events: make(chan netlinkEvent), ended: make(chan struct{})}
	err := space.run(func() error {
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
func (v *watcher) run(ctx context.Context) {
	defer close(v.ended)
	for {
		messages, _, err := v.socket.Receive()
		if errors.Is(err, unix.ENOBUFS) {
			// Messages were lost, so check everything.
			if !v.emit(ctx, netlinkEvent{slot: -1}) {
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

func (v *watcher) emit(ctx context.Context, l netlinkEvent) bool {
	select {
	case v.events <- l:
		return true
	case <-ctx.Done():
		return false
	}
}

func (v *watcher) stop() {
	v.cancel()
	v.socket.Close()
	<-v.ended
}
