package main

import (
	"bufio"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"time"

	"github.com/miekg/dns"
)

// The loads that a pod of -nodes generates.
const (
	busyLoad    = "busy"
	sparseLoad  = "sparse"
	connectLoad = "new-connections"
	queryLoad   = "queries"
)

const (
	podPort = "8080"
	// queryNames is the number of names that the queries rotate through.
	queryNames = 20
	// sparsePause is the time between a sparse connection's requests.
	sparsePause = 250 * time.Millisecond
)

// servePod serves HTTP/1.1, and DNS for any name.
func servePod() error {
	listener, err := net.Listen("tcp", ":"+podPort)
	if err != nil {
		return err
	}

	failed := make(chan error, 2)
	go func() { failed <- acceptAll(listener, serveHTTP1) }()
	go func() { failed <- dns.ListenAndServe(":53", "udp", dns.HandlerFunc(answerQuery)) }()
	return <-failed
}

func answerQuery(w dns.ResponseWriter, query *dns.Msg) {
	response := new(dns.Msg).SetReply(query)
	header := dns.RR_Header{Name: query.Question[0].Name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 30}
	response.Answer = []dns.RR{&dns.A{Hdr: header, A: net.IPv4(192, 0, 2, 1)}}
	_ = w.WriteMsg(response) // The client reports a missing response.
}

func runPodLoad(load, target string, pid int, length time.Duration) error {
	const path = "/small"
	switch load {
	case sparseLoad:
		return keptAlive(sparse, target, path, 100, pid, length)
	case connectLoad:
		return keptAlive(reconnecting, target, path, 16, pid, length)
	case queryLoad:
		return keptAlive(querying, target, path, 16, pid, length)
	}
	return keptAlive(sites(0).http1, target, path, 32, pid, length)
}

// repeat returns a session that repeats one exchange, with a pause before each.
func repeat(pause time.Duration, exchange func() error) session {
	return func(until time.Time) (took []time.Duration, err error) {
		if pause > 0 {
			time.Sleep(rand.N(pause)) // Connections do not send in step.
		}
		for sent := time.Now(); took == nil || sent.Before(until); sent = time.Now() {
			if err := exchange(); err != nil {
				return took, err
			}
			took = append(took, time.Since(sent))
			time.Sleep(pause)
		}
		return took, nil
	}
}

func sparse(target, path string) (net.Conn, session, error) {
	c, err := net.Dial("tcp", target)
	if err != nil {
		return nil, nil, err
	}
	r := bufio.NewReader(c)
	request := http1Request(target, path)
	return c, repeat(sparsePause, func() error { return roundTrip(c, r, request) }), nil
}

// reconnecting opens a connection for each request. Its own one stays unused.
func reconnecting(target, path string) (net.Conn, session, error) {
	unused, _ := net.Pipe()
	r := bufio.NewReader(nil)
	request := http1Request(target, path)
	return unused, repeat(0, func() error {
		c, err := net.DialTimeout("tcp", target, drainTimeout)
		if err != nil {
			return err
		}
		r.Reset(c)
		return errors.Join(c.SetDeadline(time.Now().Add(drainTimeout)), roundTrip(c, r, request), c.Close())
	}), nil
}

// querying sends each query from a new socket, as a stub resolver does.
func querying(target, _ string) (net.Conn, session, error) {
	unused, _ := net.Pipe()
	client := dns.Client{Timeout: drainTimeout}
	return unused, repeat(0, func() error {
		query := new(dns.Msg).SetQuestion(fmt.Sprintf("host%d.example.com.", rand.N(queryNames)), dns.TypeA)
		response, _, err := client.Exchange(query, target)
		if err == nil && len(response.Answer) != 1 {
			err = fmt.Errorf("the response is %s", dns.RcodeToString[response.Rcode])
		}
		return err
	}), nil
}
