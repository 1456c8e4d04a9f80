package e2e

import (
	"errors"
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// closeSilently frees a socket without a FIN, so that conntrack still finds it open.
func closeSilently(conn net.Conn) {
	if raw, err := conn.(*net.TCPConn).SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_REPAIR, 1) })
	}
	conn.Close()
}

// TestOnePodCannotTakeAllMasqueradePorts has a pod leak connections as fast as it can.
func TestOnePodCannotTakeAllMasqueradePorts(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	m := newMesh(t)
	bed := m.bed.Internals()
	leaky := m.pod(testbed.PodSpec{Cluster: "east", Node: "node1", Name: "leaky", Command: []string{"sleep", "infinity"}})
	server := netip.AddrPortFrom(m.clusterState("east").KVStore.Address, 7).String()
	var listener net.Listener
	m.inject(host.InNS(bed.KVStoreNS("east"), func() (err error) {
		listener, err = net.Listen("tcp", server)
		return err
	}))
	defer listener.Close()
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			closeSilently(conn)
		}
	}()
	leak := func(ns string, n int) (opened int, err error) {
		err = host.InNS(ns, func() error {
			for ; opened < n; opened++ {
				d := net.Dialer{Timeout: 20 * time.Second, LocalAddr: &net.TCPAddr{Port: 1024 + opened}}
				conn, err := d.Dial("tcp", server)
				if err != nil {
					return err
				}
				closeSilently(conn)
			}
			return nil
		})
		return opened, err
	}

	start := time.Now()
	opened, err := leak(m.netnsOf(leaky), 31000)
	t.Logf("%d connections in %v, then: %v", opened, time.Since(start), err)
	if !errors.Is(err, unix.ECONNREFUSED) || opened < 20000 {
		t.Fatal("want a refusal at about two thirds of the ports")
	}
	if opened, err := leak(bed.PodNS("east", "client"), 500); err != nil {
		t.Errorf("the neighbor's connection %d: %v", opened, err)
	}
	m.waitPrinted("east/node1", "the heaviest user is default/leaky", "status", "--verbose")
	m.waitPrinted("east/node1", "over its share", "bpf", "drops")

	_, err = m.bed.DeletePod(t.Context(), "east", "leaky", 0)
	m.inject(err)
	m.eventually("the deleted pod's ports", func() string {
		client := m.bed.Client("east", "node1")
		defer client.Close()
		status, err := client.Status(t.Context())
		m.inject(err)
		for _, r := range status.Resources {
			if (r.Name == "masquerade-ports" && r.Used > 500) || (r.Name == "identities" && r.Used != 2) {
				return r.Name + " are still in use"
			}
		}
		return ""
	})
}
