package server

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"runtime/pprof"
	"strings"
	"sync"
	"time"

	"causeway/lb/outcome"
	"causeway/observe/api"
	"causeway/observe/flow"
)

// maxBundleLog is the size of the log tail in a bundle, in bytes.
const maxBundleLog = 4 << 20

// bundle writes this node's diagnostics as a gzipped tar: state, tables, maps,
// counters, and the agent's own metrics and log. It contains no secrets: the
// API data has no keys, and anything in the log that looks like a secret is
// redacted.
func (s *Server) bundle(w http.ResponseWriter, r *http.Request) {
	cpu, err := cpuProfileOf(r)
	if err != nil {
		api.Answer(w, nil, err)
		return
	}
	name := fmt.Sprintf("causeway-%s-%s-%s", s.Node.Cluster, s.Node.Name, time.Now().UTC().Format("20060102T150405Z"))
	w.Header().Set("Content-Type", "application/gzip")
	w.Header().Set("Content-Disposition", `attachment; filename="`+name+`.tar.gz"`)
	packed := gzip.NewWriter(w)
	b := &bundle{tar: tar.NewWriter(packed), dir: name, at: time.Now()}
	b.addProfiles(r.Context(), cpu)
	s.fillBundle(b)
	s.addGateways(r.Context(), b)
	s.addFailures(r.Context(), b)
	if s.DescribeNetwork != nil {
		s.DescribeNetwork(r.Context(), func(name string, data []byte, err error) { b.add("network/"+name, data, err) })
	}
	// An error now can only truncate the archive, which the reader detects.
	if err := b.tar.Close(); err != nil || b.err != nil {
		return
	}
	_ = packed.Close()
}

type bundle struct {
	tar *tar.Writer
	dir string
	at  time.Time
	err error
}

// add writes a file, or NAME.error if its data could not be collected.
func (b *bundle) add(name string, data []byte, err error) {
	if err != nil {
		name, data = name+".error", []byte(err.Error()+"\n")
	}
	if b.err != nil {
		return
	}
	b.err = b.tar.WriteHeader(&tar.Header{Name: b.dir +
		"/" + name, Mode: 0o600, Size: int64(len(data)), ModTime: b.at})
	if b.err == nil {
		_, b.err = b.tar.Write(data)
	}
}

func (b *bundle) addJSON(name string, v any, err error) {
	var data []byte
	if err == nil {
		data, err = json.MarshalIndent(v, "", "  ")
	}
	b.add(name+".json", append(data, '\n'), err)
}

// addList adds the result of an API listing.
func addList[T any](b *bundle, name string, list listing[T]) {
	v, _, err := list()
	b.addJSON(name, v, err)
}

// maxBundleRows bounds the tables that a bundle lists. Listing takes several times
// the memory of the table, and a bundle must not get an agent OOM-killed.
const maxBundleRows = 50_000

// upToLimit returns list, or a listing that fails if there are too many rows.
func upToLimit[T any](rows int, list listing[T]) listing[T] {
	if rows <= maxBundleRows {
		return list
	}
	return func() (none T, _ []<-chan struct{}, _ error) {
		return none, nil, fmt.Errorf(
			"omitted: it has %d entries, and the limit is %d; the CLI's list commands can show them",
			rows, maxBundleRows)
	}
}

func (s *Server) fillBundle(b *bundle) {
	b.add("README", []byte(bundleReadme), nil)
	b.addJSON("config", s.Config, nil)
	addList(b, "status", s.status)
	addList(b, "peers", func() (any, []<-chan struct{}, error) { return s.peers(), nil, nil })
	b.addJSON("certs", s.Certs.List(), nil)
	addList(b, "members", s.members)
	addList(b, "encryption", s.encryption)
	addList(b, "tables/nodes", s.nodes)
	addList(b, "tables/endpoints", s.endpoints)
	addList(b, "tables/identities", s.identities)
	addresses := s.Tables.Addresses.NumObjects(s.read())
	targets := s.Tables.Targets.NumObjects(s.read())
	addList(b, "tables/addresses", upToLimit(addresses, s.addresses))
	addList(b, "tables/services", upToLimit(targets, s.services))
	b.addJSON("tables/publications", s.publications(), nil)
	addList(b, "maps/lb", upToLimit(targets, s.bpfLB))
	addList(b, "maps/addresses", upToLimit(addresses, s.bpfAddresses))
	addList(b, "maps/drops", s.bpfDrops)
	b.addJSON("maps/summary", map[string]any{"attach": s.Datapath.Attach()}, nil)
	s.addPolicies(b)
	b.addJSON("metrics", s.metrics(), nil)
	b.add("goroutines.txt", goroutines(), nil)
	s.addLog(b)
	for name, path := range s.ProxyLogs {
		if data, err := tailOf(path, maxBundleLog); !errors.Is(err, fs.ErrNotExist) {
			b.add(name, secrets().ReplaceAll(data, []byte("[removed]")), err)
		}
	}
}

const bundleReadme = `The state of one node's agent, for a bug report. It contains pod names, ` +
	`labels and addresses, but no private keys
or tokens.

config.json      the agent's effective configuration
status.json      the agent's status, with the node pairs that cannot reach each other
peers.json       the state of each peer
members.json     node liveness, by gossip and by this node's own probes
encryption.json  tunnels (public keys only)
certs.json       certificates
tables/          the desired state, with each row's status
maps/            the BPF maps
network/         the node's netfilter rules, interfaces, routes and CNI configuration, without credentials
gateways.json    gateways, routes and their filters, as "gateway list -o json" prints them
policies/        the network policies' rules, without header values, and the last hour's denials on this node
failures.jsonl   the node's latest failed connections, requests and DNS queries, with their hosts and paths
metrics.json     the agent's memory use and goroutines
heap.pprof       its heap profile, for go tool pprof
cpu.pprof        its CPU profile, from just before the bundle was collected
log.txt          the end of the agent's log, if available
proxy-log.txt    the end of the L7 proxy's log, if one has run
gateway-log.txt  the end of the gateway proxy's log, if one has run; an access log has client IPs, hosts and paths
`

func (s *Server) addPolicies(b *bundle) {
	if s.PolicyRules != nil {
		b.addJSON("policies/rules", s.PolicyRules(), nil)
	}
	if s.PolicyDrops != nil {
		drops, err := s.PolicyDrops()
		b.addJSON("policies/drops", drops, err)
	}
}

// bundleEtcdTimeout keeps an unavailable etcd from delaying a bundle.
const bundleEtcdTimeout = 2 * time.Second

func (s *Server) addGateways(ctx context.Context, b *bundle) {
	if s.ListGateways != nil {
		ctx, cancel := context.WithTimeout(ctx, bundleEtcdTimeout)
		defer cancel()
		b.addJSON("gateways", s.ListGateways(ctx), nil)
	}
}

// maxBundleFailures bounds the flow records in a bundle.
const maxBundleFailures = 2000

// addFailures adds the node's latest failed flows, as "observe --raw -o json"
// prints them. Records have no headers or query strings.
func (s *Server) addFailures(ctx context.Context, b *bundle) {
	if s.Observer == nil {
		return
	}
	q := flow.Query{Scope: flow.Node, Last: maxBundleFailures, Include: []flow.Filter{
		{Failures: []outcome.Failure{outcome.AnyFailure}}, {Verdicts: []flow.Verdict{flow.Dropped}},
	}}
	var lines bytes.Buffer
	encoder := json.NewEncoder(&lines)
	err := s.Observer.Observe(ctx, q, func(item flow.Item) error { return encoder.Encode(item) })
	b.add("failures.jsonl", secrets().ReplaceAll(lines.Bytes(), []byte("[removed]")), err)
}

// publications returns the status of each key that this node publishes. The
// values are in etcd.
func (s *Server) publications() map[string]string {
	out := map[string]string{}
	for row := range s.Tables.Publications.All(s.read()) {
		out[row.Object.Key] = string(row.Status().Kind)
		if row.Status().Error != "" {
			out[row.Object.Key] += ": " + row.Status().Error
		}
	}
	return out
}

// metrics returns runtime statistics of the agent's process.
func (s *Server) metrics() map[string]any {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return map[string]any{
		"goroutines": runtime.NumGoroutine(), "heapAllocBytes": m.HeapAlloc, "heapObjects": m.HeapObjects,
		"sysBytes": m.Sys,
		"gcCycles": m.NumGC, "gcPauseTotalNs": m.PauseTotalNs, "go": runtime.Version(), "kernel": kernelRelease(),
		"uptimeSeconds": time.Since(s.started).Seconds(),
	}
}

func kernelRelease() string {
	release, err := os.ReadFile("/proc/sys/kernel/osrelease")
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(release))
}

func goroutines() []byte {
	var text strings.Builder
	_ = pprof.Lookup("goroutine").WriteTo(&text, 1)
	return []byte(text.String())
}

// secrets matches tokens and keys in a log. Causeway logs none, but bundles are
// shared with others.
var secrets = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`cm[0-9]+\.[A-Za-z0-9_-]+|` +
		`-----BEGIN [A-Z ]*PRIVATE KEY-----[^-]*-----END [A-Z ]*PRIVATE KEY-----|` +
		`\b[A-Za-z0-9+/]{43}=`)
})

// addLog adds the tail of the agent's log: from its file, which includes
// earlier runs, or else from memory.
func (s *Server) addLog(b *bundle) {
	path, err := os.Readlink("/proc/self/fd/2")
	if err != nil || !filepath.IsAbs(path) {
		b.add("log.txt", secrets().ReplaceAll(s.RecentLog(), []byte("[removed]")), nil)
		return
	}
	data, err := tailOf(path, maxBundleLog)
	b.add("log.txt", secrets().ReplaceAll(data, []byte("[removed]")), err)
}

// tailOf returns up to limit bytes from the end of a file.
func tailOf(path string, limit int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() {
		return []byte("the agent does not log to a file: use journalctl or kubectl logs\n"), nil
	}
	if size := info.Size(); size > limit {
		if _, err := f.Seek(size-limit, io.SeekStart); err != nil {
			return nil, err
		}
	}
	return io.ReadAll(io.LimitReader(f, limit))
}
