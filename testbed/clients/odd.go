package main

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"
)

// serveOdd responds to every request with the same raw bytes.
func serveOdd(bytes string) error {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	printJSON(event{Listening: []string{l.Addr().String()}})
	var busy sync.WaitGroup
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				q, err := http.ReadRequest(bufio.NewReader(c))
				if err != nil {
					return // a readiness probe
				}
				busy.Add(1)
				defer busy.Done()
				printJSON(event{Request: q.Method + " " + q.RequestURI + " " + q.Proto, End: "answered"})
				_, _ = io.WriteString(c, bytes)
				_ = c.(*net.TCPConn).CloseWrite()
				_, _ = io.Copy(io.Discard, c) // unread data would cause a reset, which discards the response
			}()
		}
	}()
	<-inputEnded()
	l.Close()
	busy.Wait()
	return nil
}

// runRawClient sends raw bytes and reads one response.
func runRawClient(address, request string) clientResult {
	c, err := net.Dial("tcp", address)
	if err != nil {
		return clientResult{Error: err.Error()}
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	if _, err := io.WriteString(c, request); err != nil {
		return clientResult{Error: err.Error()}
	}
	method, _, _ := strings.Cut(request, " ")
	r := bufio.NewReader(c)
	for {
		response, err := http.ReadResponse(r, &http.Request{Method: method})
		if err != nil {
			return clientResult{Error: err.Error()}
		}
		if response.StatusCode < 200 && response.StatusCode != http.StatusSwitchingProtocols {
			continue
		}
		a := clientResult{Status: response.Status, Fields: pairs(response.Header)}
		body := new(bytes.Buffer)
		if response.StatusCode == http.StatusSwitchingProtocols {
			return a
		}
		if _, err := io.Copy(body, response.Body); err != nil {
			a.Error = err.Error()
		}
		got := newMeasure()
		_, _ = got.Write(body.Bytes())
		a.Body = got.String()
		return a
	}
}
