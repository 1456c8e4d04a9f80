package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"sync"
	"syscall"
)

// stage owns the processes and files for one direct or proxied run of a line.
type stage struct {
	ctx      context.Context
	dir      string // for files
	programs string // the directory of the non-Go programs
	children sync.WaitGroup
}

// child is a program that was started.
type child struct {
	in     io.Closer // stdin, which is closed to stop it
	lines  chan []byte
	ended  chan struct{} // closed when err is known
	err    error
	stderr bytes.Buffer
}

// start starts a program. The caller reads any output from lines.
func (s *stage) start(args ...string) (*child, error) {
	cmd := exec.CommandContext(s.ctx, args[0], args[1:]...)
	cmd.Dir = s.programs
	// Its children are killed with it.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	c := &child{lines: make(chan []byte), ended: make(chan struct{})}
	cmd.Stderr = &c.stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	c.in = in
	s.children.Go(func() {
		defer close(c.ended)
		s.read(c, out)
		if err := cmd.Wait(); err != nil {
			c.err = fmt.Errorf("%s: %w\n%s", strings.Join(args, " "), err, bytes.TrimSpace(c.stderr.Bytes()))
		}
	})
	return c, nil
}

// read forwards the child's output lines until EOF.
func (s *stage) read(c *child, out io.Reader) {
	defer close(c.lines)
	lines := bufio.NewScanner(out)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		select {
		case c.lines <- bytes.Clone(lines.Bytes()):
		case <-s.ctx.Done():
			return
		}
	}
}

// each calls f for each output line until the child exits.
func each[T any](c *child, f func(T)) error {
	for line := range c.lines {
		var v T
		if err := json.Unmarshal(line, &v); err != nil {
			return fmt.Errorf("a program said %q: %w", line, err)
		}
		f(v)
	}
	<-c.ended
	return c.err
}

// server is a program that serves.
type server struct {
	*child
	addresses []string
	begun     chan struct{} // closed with the first request
	done      chan error    // gets a value when all its output was read
	requests  []event       // complete when done has its value
}

func (s *stage) serve(args ...string) (*server, error) {
	c, err := s.start(args...)
	if err != nil {
		return nil, err
	}
	v := &server{child: c, begun: make(chan struct{}), done: make(chan error, 1)}
	ready := make(chan struct{})
	go func() {
		var once sync.Once
		v.done <- each(c, func(e event) {
			switch {
			case e.Listening != nil:
				v.addresses = e.Listening
				close(ready)
			case e.Begun != "":
				once.Do(func() { close(v.begun) })
			default:
				v.requests = append(v.requests, e)
			}
		})
	}()
	select {
	case <-ready:
		return v, nil
	case err := <-v.done:
		return nil, fmt.Errorf("the server ended before it served: %w", err)
	}
}

// finish waits until the server is done with all requests, and returns them.
func (v *server) finish() ([]event, error) {
	v.in.Close()
	err := <-v.done
	return v.requests, err
}
