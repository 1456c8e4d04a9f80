package e2e

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/internal/wait"
	"causeway/testbed"
)

// rebuildSteps returns the commands of each code block in a section of the manual.
func rebuildSteps(t *testing.T, heading string, want int) (steps [][]string) {
	t.Helper()
	_, section, _ := strings.Cut(readPage(t, "../../docs/use/backup.md"), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, block := range codeBlock.FindAllStringSubmatch(section, -1) {
		steps = append(steps, strings.Split(strings.TrimSpace(block[2]), "\n    "))
	}
	if len(steps) != want {
		t.Fatalf("%q has the steps %q, want %d", heading, steps, want)
	}
	return steps
}

// invariants repeats checks that must pass at every moment of a drill.
type invariants struct {
	t       *testing.T
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
}

func newInvariants(t *testing.T) *invariants {
	in := &invariants{t: t}
	in.ctx, in.cancel = context.WithCancel(t.Context())
	return in
}

// keep runs a check until stop is called. The check returns its problem, or "".
func (in *invariants) keep(what string, check func() string) {
	in.running.Go(func() {
		var failures []string
		checks := 0
		for ok := true; ok; ok = wait.Sleep(in.ctx, 100*time.Millisecond) {
			began := time.Now()
			if problem := check(); problem != "" {
				failures = append(failures, began.Format("15:04:05.000 ")+problem)
			}
			checks++
		}
		in.t.Logf("%s: %d of %d failed", what, len(failures), checks)
		if len(failures) > 0 {
			in.t.Errorf("%s:\nfirst %s\nlast %s", what, failures[0], failures[len(failures)-1])
		}
	})
}

func (in *invariants) stop() {
	in.cancel()
	in.running.Wait()
}

// askServer sends a request for publicName on a new connection, and returns the
// server's name.
func askServer(from *party, to netip.AddrPort) (string, error) {
	const timeout = 5 * time.Second
	conn, err := from.dial("tcp", to, timeout)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(timeout))
	fmt.Fprintf(conn, "GET / HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n", publicName)
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return "", err
	}
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s responds with %s: %s", to, response.Status, body)
	}
	return response.Header.Get(testbed.ServedByHeader), err
}

// blamedFirewall returns a status if it names a cause that no drill has.
func blamedFirewall(status string) string {
	for _, cause := range []string{"being filtered", "must be open", "rename one of them"} {
		if strings.Contains(status, cause) {
			return status
		}
	}
	return ""
}
