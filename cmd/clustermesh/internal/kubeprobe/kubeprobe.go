// Package kubeprobe runs the kubelet's exec probes, as "clustermesh probe agent" and
// "clustermesh probe controller SOCKET". It exits with 0, or prints a reason.
//
// Pod specs spell them as the ordinary commands "node list" and "controller ready".
//
// It runs them while the program is being initialized. The other packages take
// about 20 times as much CPU to initialize, which a busy node cannot spare every few
// seconds: the probes time out, and their retries keep the node busy. Go
// initializes this package early because of its name and its few imports. It must
// not import net, whose dependencies come last.
package kubeprobe

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"
)

// These repeat api.DefaultSocket, api.PathNodes and the controller's response.
const (
	agentSocket     = "/run/causeway/agent.sock"
	agentRequest    = "GET /v1/nodes HTTP/1.0\r\nHost: agent\r\n\r\n"
	controllerReady = "ready"
)

const (
	// portableAgentProbe ends in arguments without effect, which tell it from a user's command.
	portableAgentProbe = "node list --output=json --node= --"
	healthFlag         = "--health-socket="
)

func init() {
	var err error
	switch args := os.Args[min(1, len(os.Args)):]; {
	case len(args) == 2 && args[0] == "probe" && args[1] == "agent", strings.Join(args, " ") == portableAgentProbe:
		err = probeAgent(cmp.Or(os.Getenv("CAUSEWAY_SOCKET"), agentSocket))
	case len(args) == 3 && args[0] == "probe" && args[1] == "controller":
		err = probeController(args[2])
	case len(args) == 3 && args[0] == "controller" && args[1] == "ready" && strings.HasPrefix(args[2], healthFlag):
		err = probeController(args[2][len(healthFlag):])
	default:
		return
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

func probeAgent(socket string) error {
	response, err := exchange(socket, agentRequest)
	if err != nil {
		return fmt.Errorf("the agent does not respond at %s: %w", socket, err)
	}
	status, _, _ := strings.Cut(response, "\r\n")
	if _, code, _ := strings.Cut(status, " "); strings.HasPrefix(code, "200") {
		return nil
	}
	var failure struct{ Error string }
	_, body, _ := strings.Cut(response, "\r\n\r\n")
	_ = json.Unmarshal([]byte(body), &failure) // The status line will do.
	return errors.New(cmp.Or(failure.Error, status, "the agent has closed the connection"))
}

func probeController(socket string) error {
	response, err := exchange(socket, "")
	switch {
	case err != nil:
		return fmt.Errorf("the controller is not running: %w", err)
	case response != controllerReady:
		return errors.New("the controller is not ready: " + response)
	}
	return nil
}

// exchange returns the start of a Unix socket's response. The kubelet limits the time.
func exchange(socket, request string) (string, error) {
	fd, err := syscall.Socket(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err != nil {
		return "", err
	}
	conn := os.NewFile(uintptr(fd), socket)
	defer conn.Close()
	if err := syscall.Connect(fd, &syscall.SockaddrUnix{Name: socket}); err != nil {
		return "", err
	}
	if request != "" {
		if _, err := io.WriteString(conn, request); err != nil {
			return "", err
		}
	}
	response, err := io.ReadAll(io.LimitReader(conn, 4096))
	return string(response), err
}
