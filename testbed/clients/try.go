package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"
)

const (
	// runTimeout is the timeout of one run on a busy machine, in addition to its
	// intended duration.
	runTimeout = 3 * time.Minute
	// slowRunTimeout replaces it for gigabyte transfers.
	slowRunTimeout = time.Hour
)

// line is a row with one of its clients and one of its servers.
type line struct {
	*row
	client, server string
}

func (l line) String() string { return l.name + ", " + l.client + ", " + l.serverKind() }

// serverKind is the server without its arguments.
func (l line) serverKind() string {
	kind, _, _ := strings.Cut(l.server, " ")
	return kind
}

// serverArguments returns the server's command line.
func (l line) serverArguments() []string {
	kind, rest, _ := strings.Cut(l.server, " ")
	if kind == "odd" {
		return servers[kind].arguments("serve", kind, rest)
	}
	return servers[kind].arguments("serve", kind, strings.Fields(rest)...)
}

// words returns the client's arguments.
func (l line) words(long time.Duration) []string {
	if l.client == "raw" {
		return []string{l.ask}
	}
	return strings.Fields(strings.ReplaceAll(l.ask, "LONG", long.String()))
}

func lines() (all []line) {
	for i := range table {
		for _, client := range table[i].clients {
			for _, server := range table[i].servers {
				all = append(all, line{&table[i], client, server})
			}
		}
	}
	return all
}

// outcome is the result of one run of a line.
type outcome struct {
	seen seen
	rate float64 // in units per second, if measured
	unit string
	err  error // of the harness
}

// try runs a line once, with new servers and a new client.
func (l line) try(ctx context.Context, w way, o options) outcome {
	dir, err := os.MkdirTemp("", "causeway-clients.")
	if err != nil {
		return outcome{err: err}
	}
	defer os.RemoveAll(dir)
	limit := runTimeout + o.long
	if l.slow {
		limit = slowRunTimeout + o.long
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	s := &stage{ctx: ctx, dir: dir, programs: o.programs}
	defer s.children.Wait()
	defer cancel()
	got, err := l.play(s, w, o.long)
	if err != nil {
		return outcome{err: errors.Join(err, context.Cause(ctx))}
	}
	return got
}

// play starts the programs, and returns both ends' observations.
func (l line) play(s *stage, w way, long time.Duration) (o outcome, err error) {
	server, err := s.serve(l.serverArguments()...)
	if err != nil {
		return o, err
	}
	backends := server.addresses
	if l.route != (route{}) {
		if backends, err = s.relay(backends, l.route); err != nil {
			return o, err
		}
	}
	address, err := w.open(s, l.row, backends)
	if err != nil {
		return o, err
	}
	words := l.words(long)
	client, err := s.start(clients[l.client].arguments("ask", l.client, append([]string{address}, words...)...)...)
	if err != nil {
		return o, err
	}
	if slices.Contains(words, "leave") {
		go func() {
			select {
			case <-server.begun:
			case <-s.ctx.Done():
			}
			client.in.Close()
		}()
	}
	var answers, requests []seen
	if err := each(client, func(a clientResult) {
		if a.Rate > 0 {
			o.rate = a.Rate
			o.unit = a.Unit
		}
		if a.Rate == 0 || a.Status != "" {
			answers = append(answers, a.properties(l.everyField))
		}
	}); err != nil {
		return o, err
	}
	if len(answers) == 0 {
		return o, fmt.Errorf("the client said nothing")
	}
	events, err := server.finish()
	for _, e := range events {
		requests = append(requests, e.properties(l.everyField))
	}
	o.seen = together(answers)
	maps.Copy(o.seen, together(requests))
	o.seen["requests at servers"] = fmt.Sprint(len(requests))
	for key, value := range o.seen {
		o.seen[key] = strings.ReplaceAll(value, address, "SERVICE") // it differs in each run
	}
	return o, err
}
