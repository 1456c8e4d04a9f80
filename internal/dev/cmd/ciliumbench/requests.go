//go:build linux

package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	requestTimeout = time.Second
	// loadInterval is the time between requests during a death.
	loadInterval = 10 * time.Millisecond
	// pollInterval is the pause between requests that wait for a new backend.
	pollInterval = time.Millisecond
)

// fetch sends a request to "testbed serve" on a new connection, and returns the
// server's name.
func fetch(address netip.AddrPort) (string, error) {
	dialer := net.Dialer{Deadline: time.Now().Add(requestTimeout), KeepAlive: -1}
	conn, err := dialer.Dial("tcp4", address.String())
	if err != nil {
		return "", err
	}
	defer conn.Close()
	if err := conn.SetDeadline(dialer.Deadline); err != nil {
		return "", err
	}
	if _, err := io.WriteString(conn, "HEAD / HTTP/1.1\r\nHost: bench\r\n\r\n"); err != nil {
		return "", err
	}
	resp, err := http.ReadResponse(bufio.NewReaderSize(conn, 256), &http.Request{Method: http.MethodHead})
	if err != nil {
		return "", err
	}
	return resp.Header.Get("X-Served-By"), resp.Body.Close()
}

func awaitBackend(req request) error {
	for end := time.Now().Add(req.Length); ; time.Sleep(pollInterval) {
		name, err := fetch(req.Address)
		if name == req.Backend {
			return nil
		}
		if time.Now().After(end) {
			return errors.Join(fmt.Errorf("no response from %s within %v", req.Backend, req.Length), err)
		}
	}
}

// failedRequests sends an open-loop load, so that a request that hangs does not
// hide the failures of later ones.
func failedRequests(req request) (failed []time.Duration) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	began := time.Now()
	for at := time.Duration(0); at < req.Length; at += loadInterval {
		time.Sleep(at - time.Since(began))
		wg.Go(func() {
			if _, err := fetch(req.Address); err != nil {
				mu.Lock()
				defer mu.Unlock()
				failed = append(failed, at)
			}
		})
	}
	wg.Wait()
	slices.Sort(failed)
	return failed
}
