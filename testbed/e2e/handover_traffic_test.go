package e2e

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"sync"
	"time"

	"causeway/testbed"
)

// handoverRate is the number of new connections per second on each path.
const handoverRate = 5

// startTraffic opens connections on every path, and checks the results when the
// returned function is called.
func (b *handoverBed) startTraffic() (stop func()) {
	var stops []func()
	for _, s := range b.sides {
		stops = append(stops,
			b.allowed(s.name, "client-both", s.shop, s.name, s.peer),
			b.allowed(s.name, "client", s.remoteService, s.peer),
			b.allowed(s.name, "client-ip", s.remoteShop, s.peer),
			b.allowed(s.name, "host", s.open, s.name, s.peer),
			b.allowed(s.name, "host", s.remoteOpen, s.peer),
			b.allowed(s.name, outsideClient, s.nodePort, s.name, s.peer),
			b.denied(s.name, "stranger", s.shop),
			b.denied(s.name, "stranger", s.remoteShop),
			b.denied(s.name, "confined", s.remoteService),
			b.denied(s.name, "confined", s.remoteShop),
			b.denied(s.name, "host", s.remoteShop))
		if b.mcs {
			stops = append(stops,
				b.allowed(s.name, "client-import", importAddress("cart-"+s.peer), s.peer),
				b.allowed(s.name, "client-former", s.formerImport, s.peer),
				b.allowed(s.name, "client-members", membersName+":8080", s.name, s.peer),
				b.denied(s.name, "stranger", importAddress("cart-"+s.peer)),
				b.denied(s.name, "confined", s.formerImport))
		}
	}
	return func() { stopTogether(stops) }
}

func stopTogether(stops []func()) {
	var all sync.WaitGroup
	for _, stop := range stops {
		all.Go(stop)
	}
	all.Wait()
}

// allowed expects a response to every request, and some from each of the clusters.
func (b *handoverBed) allowed(cluster, client, address string, clusters ...string) (stop func()) {
	return b.load(cluster, client, address, func(what string, r *testbed.LoadResult) {
		b.wantAllAnswered(what, r, handoverRate, 0)
		if r.Failed > 0 {
			b.Logf("%s: the last failure was at %v", what, r.Failures[len(r.Failures)-1].Sent)
		}
		for _, c := range clusters {
			if r.By[c] == 0 {
				b.Errorf("%s: no response came from %s: %v", what, c, r.By)
			}
		}
	})
}

func (b *handoverBed) denied(cluster, client, address string) (stop func()) {
	return b.load(cluster, client, address, func(what string, r *testbed.LoadResult) {
		b.Logf("%s: %d of %d requests denied", what, r.Failed, r.Requests)
		if r.Failed != r.Requests {
			b.Errorf("%s: denied requests got responses: %v", what, r.By)
		}
	})
}

// load sends requests until it is stopped. The ACK timeout keeps retransmissions
// from hiding an outage.
func (b *handoverBed) load(cluster, client, address string, check func(what string, r *testbed.LoadResult)) (stop func()) {
	const script = `clustermesh testbed load --url "http://$0/" --rate $1 --duration 1h --timeout 30s --ack-timeout 2500ms -o json &
read -r eof; kill $! && wait`
	cmd := b.command(cluster, client, "sh", "-c", script, address, fmt.Sprint(handoverRate))
	var out, stderr bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &stderr
	in, err := cmd.StdinPipe()
	b.noError(err)
	b.noError(cmd.Start())
	return func() {
		what := fmt.Sprintf("%s/%s to %s", cluster, client, address)
		_ = in.Close()
		var r testbed.LoadResult
		if err := cmd.Wait(); err != nil || json.Unmarshal(out.Bytes(), &r) != nil || r.Requests == 0 {
			b.Errorf("%s has no result: %v\n%s%s", what, err, &out, &stderr)
			return
		}
		check(what, &r)
	}
}

// hold opens one TCP or UDP socket, and exchanges a message on it every second
// until it is stopped. Unlike an HTTP client, it never reconnects or retries.
func (b *handoverBed) hold(cluster, client, protocol, address string) (stop func()) {
	b.Helper()
	opened := time.Now()
	cmd := b.command(cluster, client, "socat", "-", protocol+":"+address)
	in, err := cmd.StdinPipe()
	b.noError(err)
	out, end, err := os.Pipe()
	b.noError(err)
	defer end.Close()
	var stderr bytes.Buffer
	cmd.Stdout = end
	cmd.Stderr = &stderr
	b.noError(cmd.Start())
	responses := bufio.NewReader(out)
	exchange := func(timeout time.Duration) error {
		sent := time.Now()
		_ = out.SetReadDeadline(sent.Add(timeout))
		if err := exchangeOnce(protocol, in, responses); err != nil {
			return fmt.Errorf("the request at %s failed: %w", sent.Format(time.StampMilli), err)
		}
		return nil
	}
	err = exchange(kubernetesWait) // includes the start of socat
	ctx, cancel := context.WithCancel(b.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for last := false; err == nil && !last; err = exchange(30 * time.Second) {
			select {
			case <-ctx.Done():
				last = true
			case <-time.After(time.Second):
			}
		}
		_ = in.Close()
		_ = cmd.Wait()
		_ = out.Close()
		if err != nil {
			b.Errorf("%s socket from %s/%s to %s, opened at %s: %v %s", protocol, cluster, client, address, opened.Format(time.TimeOnly), err, &stderr)
		}
	})
	return func() {
		cancel()
		running.Wait()
	}
}

func exchangeOnce(protocol string, w io.Writer, r *bufio.Reader) error {
	if protocol == "UDP" {
		if _, err := io.WriteString(w, "echo\n"); err != nil {
			return err
		}
		_, err := r.ReadString('\n')
		return err
	}
	// Full segments, because a connection may move to a path with a lower MTU.
	if _, err := io.WriteString(w, "GET /bytes/4000 HTTP/1.1\r\nHost: shop\r\n\r\n"); err != nil {
		return err
	}
	resp, err := http.ReadResponse(r, nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	_, err = io.Copy(io.Discard, resp.Body)
	return err
}
