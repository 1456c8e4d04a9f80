package main

import (
	"net"
	"net/netip"
	"time"
)

// clientBatches is the number of groups in which a second's packets are sent.
const clientBatches = 20

// runClient keeps a socket to each node's backend, and writes to it once a second.
func runClient(j job) error {
	conns := make([]net.Conn, j.Nodes)
	for i := range conns {
		conn, err := net.Dial(j.Traffic, netip.AddrPortFrom(backendAddress(i), backendPort).String())
		if err != nil {
			return err
		}
		conns[i] = conn
	}
	ticker := time.NewTicker(time.Second / clientBatches)
	for batch := 0; ; batch = (batch + 1) % clientBatches {
		<-ticker.C
		for i := batch; i < len(conns); i += clientBatches {
			if _, err := conns[i].Write([]byte("request")); err != nil {
				return err
			}
		}
	}
}
