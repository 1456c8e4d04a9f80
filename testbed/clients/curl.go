package main

import (
	"bytes"
	"encoding/json"
	"io"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
)

// runCurlClient makes one request by curl, on a connection of its own.
func runCurlClient(h2 bool, address string, r request) clientResult {
	args := []string{"-sS", "-g", "--no-buffer", "--path-as-is", "-X", r.method,
		"-w", `%{stderr}{"status":"%{http_code}","error":"%{errormsg}","fields":%{header_json}}`}
	if h2 {
		args = append(args, "--http2-prior-knowledge")
	}
	if r.from != "" {
		args = append(args, "--interface", r.from)
	}
	if r.method == "HEAD" {
		args = append(args, "-I", "-o", "/dev/null") // it would print the head
	}
	for _, f := range r.fields {
		args = append(args, "-H", f[0]+": "+f[1])
	}
	if r.size >= 0 {
		args = append(args, "--data-binary", "@-", "-H", "Content-Type: application/octet-stream")
		if r.chunked {
			args = append(args, "-H", "Transfer-Encoding: chunked")
		}
	}
	c := exec.Command("curl", append(args, "http://"+address+r.target)...)
	body := newMeasure()
	said := new(bytes.Buffer)
	c.Stdout = body
	c.Stderr = said
	if r.read >= 0 {
		c.Stdout = &enough{body, r.read, func() { _ = c.Process.Kill() }}
	}
	if r.size >= 0 {
		c.Stdin = bytes.NewReader(content(r.size))
	}
	if err := c.Start(); err != nil {
		return clientResult{Error: err.Error()}
	}
	if r.leave {
		go func() {
			<-inputEnded()
			_ = c.Process.Signal(syscall.SIGTERM) // it may have ended by itself
		}()
	}
	failed := c.Wait()
	if r.read >= 0 {
		return clientResult{Status: "read", Body: body.String()}
	}
	// curl's error messages precede its --write-out output.
	var w struct {
		Status, Error string
		Fields        map[string][]string
	}
	complaint, written, found := strings.Cut(said.String(), `{"status":`)
	if !found {
		return clientResult{Error: strings.TrimSpace(complaint + " " + failed.Error())}
	}
	if err := json.Unmarshal([]byte(`{"status":`+written), &w); err != nil {
		return clientResult{Error: "curl wrote " + strconv.Quote(written)}
	}
	a := clientResult{Status: w.Status, Error: strings.ReplaceAll(w.Error, address, "SERVICE"), Body: body.String()}
	if h2 && w.Status != "000" && strings.Contains(a.Error, "Stream error in the HTTP/2 framing layer") {
		a.Error = "" // after a complete response: the server has declined the rest of the upload (RFC 9113, 8.1)
	}
	for name, values := range w.Fields {
		a.Fields = append(a.Fields, [2]string{name, strings.Join(values, " | ")})
	}
	return a
}

// enough forwards the first bytes, and then disconnects.
type enough struct {
	to    io.Writer
	rest  int
	leave func()
}

func (e *enough) Write(b []byte) (int, error) {
	n := min(len(b), e.rest)
	e.rest -= n
	if n > 0 && e.rest == 0 {
		defer e.leave()
	}
	_, err := e.to.Write(b[:n])
	return len(b), err
}
