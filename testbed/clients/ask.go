package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/http2"
)

// ask is a client program. It sends the request in its arguments, and prints the
// response.
func ask(kind string, words []string) error {
	if kind == "grpc-go" {
		return runGRPCClient(words)
	}
	address := words[0]
	if kind == "raw" {
		printJSON(runRawClient(address, words[1]))
		return nil
	}
	r, err := parseRequest(words[1:])
	if err != nil {
		return err
	}
	switch kind {
	case "go", "go-h2", "x-h2":
		c := newClient(kind, r.from)
		r.all(func() clientResult {
			if r.method == "WS" {
				return runWebSocketClient(address, r)
			}
			return askHTTP(c, address, r)
		})
	case "curl", "curl-h2":
		r.all(func() clientResult { return runCurlClient(kind == "curl-h2", address, r) })
	case "nginx", "nginx-1.1":
		return runNginxClient(kind, address, r)
	default:
		return fmt.Errorf("there is no such client")
	}
	return nil
}

// all sends the requests, with the configured concurrency.
func (r request) all(one func() clientResult) {
	var asking sync.WaitGroup
	began := time.Now()
	for i := range r.parallel {
		asking.Go(func() {
			for n := i; n < r.times; n += r.parallel {
				if n >= r.parallel {
					time.Sleep(r.pause)
				}
				printJSON(one())
			}
		})
	}
	asking.Wait()
	took := time.Since(began).Seconds()
	switch r.rate {
	case "requests":
		printJSON(clientResult{Rate: float64(r.times) / took, Unit: "requests"})
	case "bytes":
		printJSON(clientResult{Rate: float64(received.Load()) / took / 1e6, Unit: "MB"})
	}
}

func newClient(kind, from string) *http.Client {
	return &http.Client{Transport: transport(kind, from), CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
}

// transport returns a net/http or x/net/http2 transport, bound to the client's
// address if it has one.
func transport(kind, from string) http.RoundTripper {
	d := new(net.Dialer)
	if from != "" {
		d.LocalAddr = &net.TCPAddr{IP: net.ParseIP(from)}
	}
	if kind == "x-h2" {
		//lint:ignore SA1019 it is what many clients have until they follow that advice
		return &http2.Transport{AllowHTTP: true, DisableCompression: true, DialTLSContext: func(ctx context.Context, network, address string, _ *tls.Config) (net.Conn, error) {
			return d.DialContext(ctx, network, address)
		}}
	}
	t := &http.Transport{Protocols: new(http.Protocols), DialContext: d.DialContext, DisableCompression: true, ExpectContinueTimeout: time.Minute}
	if kind == "go" {
		t.Protocols.SetHTTP1(true)
	} else {
		t.Protocols.SetUnencryptedHTTP2(true)
	}
	return t
}

// unsized hides a body's length from net/http.
type unsized struct{ io.Reader }

func askHTTP(c *http.Client, address string, r request) (a clientResult) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if r.leave {
		go func() {
			<-inputEnded()
			cancel()
		}()
	}
	var body io.Reader
	if r.size >= 0 {
		body = bytes.NewReader(content(r.size))
	}
	if r.chunked {
		body = unsized{body}
	}
	q, err := http.NewRequestWithContext(ctx, r.method, "http://"+address+r.target, body)
	if err != nil {
		return clientResult{Error: err.Error()}
	}
	for _, f := range r.fields {
		q.Header.Add(f[0], f[1])
	}
	if len(r.trailers) > 0 {
		q.Trailer = http.Header{}
		for _, f := range r.trailers {
			q.Trailer.Add(f[0], f[1])
		}
	}
	response, err := c.Do(q)
	if err != nil {
		return clientResult{Error: strings.ReplaceAll(err.Error(), address, "SERVICE")}
	}
	defer response.Body.Close()
	a.Status = response.Status
	a.Fields = pairs(response.Header)
	got := newMeasure()
	if r.read >= 0 {
		_, err = io.CopyN(got, response.Body, int64(r.read))
	} else {
		_, err = io.Copy(got, response.Body)
	}
	a.Body, a.Trailers = got.String(), pairs(response.Trailer)
	if err != nil {
		a.Error = err.Error()
	}
	return a
}

func pairs(h http.Header) (list [][2]string) {
	for name, values := range h {
		list = append(list, [2]string{name, strings.Join(values, " | ")})
	}
	return list
}
