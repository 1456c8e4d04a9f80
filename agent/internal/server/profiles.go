package server

import (
	"bytes"
	"context"
	"net/http"
	"runtime"
	"runtime/pprof"
	"time"

	"causeway/agent/internal/sections"
	"causeway/observe/api"
)

// cpuProfileOf returns the requested duration of a bundle's CPU profile.
func cpuProfileOf(r *http.Request) (time.Duration, error) {
	text := r.URL.Query().Get("cpuProfile")
	if text == "" {
		return api.DefaultCPUProfile, nil
	}
	d, err := time.ParseDuration(text)
	if err != nil || d < 0 || d > api.MaxCPUProfile {
		return 0, api.Invalid("cpuProfile %.40q: want a duration from 0s to %v", text, api.MaxCPUProfile)
	}
	return d, nil
}

// addProfiles comes before the rest of a bundle, whose collection would dominate
// the profiles. They hold function names and counts, but no memory contents.
func addProfiles(ctx context.Context, b *sections.Bundle, cpu time.Duration) {
	if cpu > 0 {
		profile, err := cpuProfile(ctx, cpu)
		b.Add("cpu.pprof", profile, err)
	}
	runtime.GC() // a heap profile reflects the last collection
	var heap bytes.Buffer
	err := pprof.Lookup("heap").WriteTo(&heap, 0)
	b.Add("heap.pprof", heap.Bytes(), err)
}

// cpuProfile fails while another bundle is taking one.
func cpuProfile(ctx context.Context, d time.Duration) ([]byte, error) {
	var profile bytes.Buffer
	if err := pprof.StartCPUProfile(&profile); err != nil {
		return nil, err
	}
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	pprof.StopCPUProfile()
	return profile.Bytes(), nil
}
