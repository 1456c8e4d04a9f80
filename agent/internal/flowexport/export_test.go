package flowexport

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	observerpb "github.com/cilium/cilium/api/v1/observer"
	"golang.org/x/sys/unix"

	"causeway/clustermesh/table/tabletest"
	"causeway/internal/dev/testenv"
	"causeway/observe/flow"
)

const traceID = "4bf92f3577b34da6a3ce929d0e0e4736"

func request(sequence int) *flow.Record {
	end := func(cluster, pod string) flow.End {
		return flow.End{
			IP: netip.MustParseAddr("10.0.0.1"), Port: 80,
			Who: &flow.Who{Cluster: cluster, Namespace: "shop", Pod: pod},
		}
	}
	return &flow.Record{
		Time: time.Now(), Node: "east/node1", Sequence: uint64(sequence), Kind: flow.KindRequest,
		Verdict: flow.Forwarded, Protocol: "TCP",
		Source: end("east", "client"), Destination: end("west", "web\n\xff"), Added: flow.Counts{Bytes: 12},
		Request: &flow.Request{
			Protocol: "http/1.1", Method: "GET", Path: "/cart", Status: 200, TraceID: traceID, Sampled: true,
		},
	}
}

// running is an Exporter with one destination.
type running struct {
	*Exporter
	*queue
	stop func()
	next int
}

func start(t *testing.T, cfg Config) *running {
	t.Helper()
	cfg.Log = slog.New(slog.DiscardHandler)
	if err := cfg.Check(); err != nil {
		t.Fatal(err)
	}
	e, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	e.flushTime = tabletest.Timeout
	ctx, cancel := context.WithCancel(context.Background())
	var done sync.WaitGroup
	done.Go(func() { e.Run(ctx) })
	r := &running{Exporter: e, queue: e.queues[0], stop: func() { cancel(); done.Wait() }}
	t.Cleanup(r.stop)
	return r
}

func (r *running) send(n int) {
	for range n {
		r.next++
		r.Add(request(r.next))
	}
}

func (r *running) waitExported(t *testing.T, n int) {
	t.Helper()
	tabletest.Eventually(t, "the records are exported", func() bool { return r.exported.Load() == uint64(n) })
}

func (r *running) waitProblem(t *testing.T, text string) {
	t.Helper()
	tabletest.Eventually(t, "a problem has "+text, func() bool {
		return strings.Contains(strings.Join(r.Problems().Messages(), ""), text)
	})
}

// sequences reads files of records, and fails for a line that is not one.
func sequences(t *testing.T, paths ...string) (all []uint64) {
	t.Helper()
	for _, path := range paths {
		data, err := os.ReadFile(path)
		if err == nil && strings.HasSuffix(path, ".gz") {
			var z io.Reader
			if z, err = gzip.NewReader(bytes.NewReader(data)); err == nil {
				data, err = io.ReadAll(z)
			}
		}
		if err != nil {
			t.Fatal(err)
		}
		for line := range bytes.Lines(data) {
			var r flow.Record
			if err := json.Unmarshal(line, &r); err != nil || r.Added.Bytes != 12 {
				t.Fatalf("%s has the line %q: %v", path, line, err)
			}
			all = append(all, r.Sequence)
		}
	}
	return all
}

func expectRun(t *testing.T, got []uint64, last int) {
	t.Helper()
	for i, sequence := range got {
		if want := uint64(last - len(got) + 1 + i); sequence != want {
			t.Fatalf("record %d of %d is number %d, want %d", i, len(got), sequence, want)
		}
	}
}

func TestFileIsInHubblesFormatAndFlushedOnShutdown(t *testing.T) {
	path := filepath.Join(t.TempDir(), "new", "flows.json")
	e := start(t, Config{
		File:    File{Path: path},
		Include: []flow.Filter{{Kinds: []flow.Kind{flow.KindRequest}}},
		Exclude: []flow.Filter{{Statuses: []string{"5+"}}},
	})
	failed := request(7)
	failed.Request.Status = 503
	e.Add(failed)
	e.Add(&flow.Record{Kind: flow.KindDrop})
	e.send(1)
	e.stop()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	var types []string
	for line := range bytes.Lines(data) {
		var response observerpb.GetFlowsResponse
		if err := json.Unmarshal(line, &response); err != nil ||
			response.GetFlow().GetTraceContext().GetParent().GetTraceId() != traceID {
			t.Fatalf("%s: %v", line, err)
		}
		types = append(types, response.GetFlow().GetL7().GetType().String())
	}
	if got := strings.Join(types, " "); got != "REQUEST RESPONSE" {
		t.Errorf("the file has %s", got)
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the file is %v: %v", info, err)
	}
}

func TestFilesRotate(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "flows.json")
	e := start(t, Config{File: File{Path: path, Format: FormatCauseway, MaxSize: 1, MaxBackups: 2, Compress: true}})
	e.send(queueLength) // over 3 MiB
	e.waitExported(t, queueLength)
	var files []string
	tabletest.Eventually(t, "two compressed backups are left", func() bool {
		files, _ = filepath.Glob(filepath.Join(dir, "flows-*"))
		return len(files) == 2 && strings.HasSuffix(files[0], ".gz") && strings.HasSuffix(files[1], ".gz")
	})
	kept := sequences(t, append(files, path)...)
	expectRun(t, kept, queueLength)
	if len(kept) >= queueLength || len(kept) < queueLength/3 {
		t.Errorf("%d records are kept", len(kept))
	}
}

func TestFileSurvivesACrashAndRemoval(t *testing.T) {
	path := filepath.Join(t.TempDir(), "flows.json")
	if err := os.WriteFile(path, []byte(`{"cut`), 0o600); err != nil {
		t.Fatal(err)
	}
	e := start(t, Config{File: File{Path: path, Format: FormatCauseway}})
	e.send(1)
	e.waitExported(t, 1)
	if data, _ := os.ReadFile(path); !bytes.HasPrefix(data, []byte("{\"cut\n{\"time")) {
		t.Errorf("the file has %s", data)
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	e.send(1)
	e.waitExported(t, 2)
	expectRun(t, sequences(t, path), 2)
}

func TestFullDisk(t *testing.T) {
	testenv.Root(t)
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=16k"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Unmount(dir, unix.MNT_DETACH) })
	path := filepath.Join(dir, "flows.json")
	e := start(t, Config{File: File{Path: path, Format: FormatCauseway}})
	e.send(200)
	e.waitProblem(t, "no space left")
	if err := unix.Mount("tmpfs", dir, "tmpfs", unix.MS_REMOUNT, "size=1m"); err != nil {
		t.Fatal(err)
	}
	e.waitExported(t, 200)
	got := sequences(t, path)
	expectRun(t, got, 200)
	if len(got) != 200 || len(e.Problems()) > 0 {
		t.Errorf("%d records, and the problems %q", len(got), e.Problems())
	}
}

func TestBadConfigurationIsRejected(t *testing.T) {
	const at = "127.0.0.1:4317"
	for want, cfg := range map[string]Config{
		"file.path":           {File: File{Path: "flows.json"}},
		`path ""`:             {File: File{Compress: true}},
		"file.format":         {File: File{Path: "/f", Format: "csv"}},
		"file.maxSize":        {File: File{Path: "/f", MaxSize: -1}},
		"file.maxBackups":     {File: File{Path: "/f", MaxBackups: -1}},
		"otlp.endpoint":       {OTLP: OTLP{Endpoint: "https://user:hunter2@example.com"}},
		"HOST:PORT":           {OTLP: OTLP{Endpoint: "example.com:70000"}},
		"otlp.insecure":       {OTLP: OTLP{Endpoint: at, Insecure: true, CAFile: "/ca"}},
		"otlp.certFile":       {OTLP: OTLP{Endpoint: at, CertFile: "/cert"}},
		`verdict "forbidden"`: {Exclude: []flow.Filter{{Verdicts: []flow.Verdict{"forbidden"}}}},
	} {
		if err := cfg.Check(); err == nil || !strings.Contains(err.Error(), want) ||
			strings.Contains(err.Error(), "hunter2") {
			t.Errorf("got %v, want an error about %s", err, want)
		}
	}
}
