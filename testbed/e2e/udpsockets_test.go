package e2e

import (
	"bytes"
	"fmt"
	"io"
	"strings"

	"causeway/testbed"
)

// udpSockets is the number of sockets in connectOnce. The chance that all choose
// the same cluster is 1 in 2¹⁵.
const udpSockets = 16

// connectOnce connects UDP sockets to shop from a cluster's client pod, and
// never reconnects them. The returned function checks that each gets a response.
func (m *mesh) connectOnce(cluster string) (ask func()) {
	m.Helper()
	address := strings.TrimSuffix(strings.TrimPrefix(m.shop, "http://"), "/")
	script := fmt.Sprintf(`last=$((9 + %d)); for i in $(seq 10 $last); do eval "exec $i<>/dev/udp/%s/80"; done; echo connected
		read; for i in $(seq 10 $last); do for try in {1..20}; do echo $i >&$i; [ "$(timeout 1 dd bs=64 count=1 <&$i 2>/dev/null)" = $i ] && echo answered && break; done; done`, udpSockets, address)
	in, begin := io.Pipe()
	connected, out := io.Pipe()
	done := make(chan error, 1)
	go func() {
		_, err := m.bed.Exec(m.Context(), testbed.Target{Cluster: cluster, Pod: "client"}, []string{"bash", "-c", script}, testbed.Stdio{In: in, Out: out})
		done <- err
		out.CloseWithError(err)
	}()
	if _, err := io.ReadFull(connected, make([]byte, len("connected\n"))); err != nil {
		m.Fatalf("connecting UDP sockets to %s: %v", address, err)
	}
	return func() {
		m.Helper()
		go func() {
			fmt.Fprintln(begin)
			begin.Close() // The program has ended for Exec only when nobody writes to it any more.
		}()
		answers, err := io.ReadAll(connected)
		if n := bytes.Count(answers, []byte("answered")); err != nil || n != udpSockets {
			m.Errorf("%d of %d UDP sockets that were connected before their backends went are answered, %v", n, udpSockets, err)
		}
		if err := <-done; err != nil {
			m.Error(err)
		}
	}
}
