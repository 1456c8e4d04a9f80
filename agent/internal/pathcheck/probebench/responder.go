package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/tunnel/vxlan"
)

// responderProcess controls a responder. Each line to its standard input is the
// number of nodes to cut off, and it responds with the probes counted so far.
type responderProcess struct {
	in  io.Writer
	out io.Reader
}

// startResponder starts a responder, and connects its namespace to this one.
func startResponder(ctx context.Context, j job) (p *responderProcess, err error) {
	cmd := child(ctx, "responder", j, syscall.CLONE_NEWNET)
	p = &responderProcess{}
	if p.in, err = cmd.StdinPipe(); err != nil {
		return nil, err
	}
	if p.out, err = cmd.StdoutPipe(); err != nil {
		return nil, err
	}
	cmd.SysProcAttr.Setpgid = true
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	// It stands for kernels that always respond, so a busy machine must not starve it.
	if err := unix.Setpriority(unix.PRIO_PGRP, cmd.Process.Pid, -20); err != nil {
		return nil, fmt.Errorf("raising its priority: %w", err)
	}
	attrs := netlink.NewLinkAttrs()
	attrs.Name = underlayLink
	veth := netlink.NewVeth(attrs)
	veth.PeerName, veth.PeerNamespace = underlayLink, netlink.NsPid(cmd.Process.Pid)
	if err := netlink.LinkAdd(veth); err != nil {
		return nil, fmt.Errorf("creating a veth pair: %w", err)
	}
	if err := configureUnderlay(self.Address); err != nil {
		return nil, err
	}
	_, err = p.exchange(0)
	return p, err
}

// exchange cuts off the first nodes, and returns the number of probes so far.
func (p *responderProcess) exchange(cut int) (probes int, err error) {
	if _, err = fmt.Fprintln(p.in, cut); err == nil {
		_, err = fmt.Fscanln(p.out, &probes)
	}
	if err != nil {
		return 0, fmt.Errorf("the responder has failed: %w", err)
	}
	return probes, nil
}

// responder replies to the VXLAN packets for all remote nodes.
type responder struct {
	conn        *net.UDPConn
	cut, probes atomic.Int64
}

func runResponder(job) error {
	var r responder
	for {
		var cut int64
		if _, err := fmt.Scanln(&cut); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		// The veth exists once the first line arrives.
		if r.conn == nil {
			if err := r.listen(); err != nil {
				return err
			}
			go r.serve()
		}
		r.cut.Store(cut)
		fmt.Println(r.probes.Load())
	}
}

func (r *responder) listen() (err error) {
	if err := configureUnderlay(responderAddress); err != nil {
		return err
	}
	if r.conn, err = net.ListenUDP("udp4", &net.UDPAddr{Port: vxlan.DefaultPort}); err != nil {
		return err
	}
	raw, err := r.conn.SyscallConn()
	if err != nil {
		return err
	}
	// A large buffer loses nothing on a busy machine.
	var failed error
	err = raw.Control(func(fd uintptr) {
		failed = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 8<<20)
	})
	return errors.Join(err, failed)
}

func (r *responder) serve() {
	buffer := make([]byte, 2048)
	for {
		size, err := r.conn.Read(buffer)
		if err != nil {
			return
		}
		p := packet(slices.Clone(buffer[:size]))
		if p.isProbe() {
			r.probes.Add(1)
		}
		switch {
		case !p.isIPv4() || int64(p.node()) < r.cut.Load():
		case p.isProbe():
			// RTTs differ, so that the replies to a burst wake the node one by one.
			i := p.node()
			time.AfterFunc(time.Duration(10+i%70)*time.Millisecond, func() { r.send(i, p.probeReply()) })
		case p.needsACK():
			r.send(p.node(), p.ack())
		}
	}
}

// send sends a packet from a node's address. A failure counts as packet loss.
func (r *responder) send(node int, p packet) {
	from := unix.PktInfo4(&unix.Inet4Pktinfo{Spec_dst: nodeAddress(node).As4()})
	_, _, _ = r.conn.WriteMsgUDPAddrPort(p, from, netip.AddrPortFrom(self.Address, vxlan.DefaultPort))
}
