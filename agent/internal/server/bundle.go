package server

import (
	"compress/gzip"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"runtime/pprof"
	"strings"
	"time"

	"causeway/agent/internal/sections"
	"causeway/observe/api"
)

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
	b := sections.NewBundle(packed, name)
	addProfiles(r.Context(), b, cpu)
	s.fillBundle(b)
	s.Sections.FillBundle(r.Context(), b)

	// An error now can only truncate the archive, which the reader detects.
	if err := b.Close(); err != nil {
		return
	}
	_ = packed.Close()
}

// fillBundle adds the files that belong to no feature.
func (s *Server) fillBundle(b *sections.Bundle) {
	b.Add("README", []byte(bundleReadme), nil)
	sections.AddList(b, "status", s.status)

	sections.AddList(b, "tables/nodes", s.nodes)
	sections.AddList(b, "tables/endpoints", s.endpoints)
	sections.AddList(b, "tables/identities", s.identities)
	sections.AddList(b, "tables/addresses", sections.UpToLimit(s.Tables.Addresses.NumObjects(s.read()), s.addresses))
	b.AddJSON("tables/publications", s.publications(), nil)

	b.AddJSON("metrics", s.metrics(), nil)
	b.Add("goroutines.txt", goroutines(), nil)
	s.addLog(b)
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
		"uptimeSeconds": time.Since(s.started()).Seconds(),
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

// addLog adds the tail of the agent's log: from its file, which includes
// earlier runs, or else from memory.
func (s *Server) addLog(b *sections.Bundle) {
	path, err := os.Readlink("/proc/self/fd/2")
	if err != nil || !filepath.IsAbs(path) {
		b.AddRedacted("log.txt", s.RecentLog(), nil)
		return
	}
	data, err := sections.TailOfLog(path)
	b.AddRedacted("log.txt", data, err)
}
