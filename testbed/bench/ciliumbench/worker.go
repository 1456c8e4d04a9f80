//go:build linux

package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"time"
)

// workerGrace is how long a response may take after the request's own length.
const workerGrace = 20 * time.Second

// A worker is a long-lived load process in a pod, a node or the external host.
type worker struct {
	cmd       *exec.Cmd
	requests  io.Writer
	responses *json.Decoder
}

// startWorker appends this program to a command that enters a network namespace.
func startWorker(enter *exec.Cmd, name string) (*worker, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	// Connections close with FINs but leave no TIME_WAIT sockets, which would use
	// up the client's ports. The setting is per network namespace.
	enter.Args = append(enter.Args, "sh", "-ec", `echo 0 >/proc/sys/net/ipv4/tcp_max_tw_buckets; exec "$0" -worker "$1"`, self, name)
	// A collection would wait for the thread that blocks in a raw system call.
	enter.Env = append(os.Environ(), "GOGC=off", "GODEBUG=asyncpreemptoff=1")
	enter.Stderr = os.Stderr
	in, err := enter.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := enter.StdoutPipe()
	if err != nil {
		return nil, err
	}
	return &worker{enter, in, json.NewDecoder(out)}, enter.Start()
}

func (w *worker) stop() {
	_ = w.cmd.Process.Kill() // It may have exited.
	_ = w.cmd.Wait()
}

func (w *worker) send(req request) error { return json.NewEncoder(w.requests).Encode(req) }

func (w *worker) receive(req request) (resp response, err error) {
	watchdog := time.AfterFunc(req.Length+workerGrace, func() { _ = w.cmd.Process.Kill() })
	err = w.responses.Decode(&resp)
	if !watchdog.Stop() {
		return resp, fmt.Errorf("%s %v timed out", req.Op, req.Address)
	}
	if err != nil {
		return resp, fmt.Errorf("the worker exited during %s: %w", req.Op, err)
	}
	return resp, nil
}

func (w *worker) call(req request) (response, error) {
	if err := w.send(req); err != nil {
		return response{}, err
	}
	return w.receive(req)
}

// A route is a scenario on one side.
type route struct {
	client, server *worker
	address        netip.Addr // that the client connects to
	portOffset     int        // from the server's port to the one that the client uses
}

// listen opens a server port, and returns the address for the client.
func (r route) listen(port int) (netip.AddrPort, error) {
	_, err := r.server.call(request{Op: opListen, Address: netip.AddrPortFrom(netip.IPv4Unspecified(), uint16(port))})
	return netip.AddrPortFrom(r.address, uint16(port+r.portOffset)), err
}

// probe returns the MSS of a connection to a port, or 0 if the port is unreachable.
func (r route) probe(port int) (int, error) {
	address, err := r.listen(port)
	if err != nil {
		return 0, err
	}
	resp, err := r.client.call(request{Op: opProbe, Address: address, Length: 200 * time.Millisecond})
	return resp.MSS, err
}

func (r route) sample(w workload, port int, length time.Duration, clientCPU, serverCPU int) (sample, error) {
	address, err := r.listen(port)
	if err != nil {
		return sample{}, err
	}
	serve := request{Op: opServe, Workload: w, CPU: serverCPU}
	if err := r.server.send(serve); err != nil {
		return sample{}, err
	}
	sent, err := r.client.call(request{Op: opSend, Workload: w, Address: address, Length: length, CPU: clientCPU})
	if err != nil {
		return sample{}, err
	}
	served, err := r.server.receive(serve)
	sent.Sample.CPU += served.Sample.CPU
	return sent.Sample, err
}
