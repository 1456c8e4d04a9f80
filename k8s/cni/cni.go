// Package cni implements Causeway's CNI plugin, following version 1.1.0 of the
// CNI specification (github.com/containernetworking/cni, SPEC.md).
//
// It translates container runtime calls into requests to the node's agent, and
// the responses into CNI results. It makes no changes itself, except when a pod
// is deleted while the agent is down.
//
// # Operations
//
//   - ADD is idempotent. A new sandbox replaces one with the same pod name.
//   - DEL is idempotent, and never affects a replacement sandbox.
//   - CHECK compares the MAC, the MTU (a lower one is accepted), the addresses
//     and, unless the plugin is chained, the default routes.
//   - GC removes unlisted sandboxes, but not manual endpoints or other networks'
//     containers.
//   - STATUS succeeds if the agent has free addresses, or is down and optional.
//
// # Error codes
//
//	3     CHECK: the sandbox is unknown
//	4     no pod name, a nonexistent namespace or an invalid name
//	5     no permission to open the agent's socket
//	6, 7  an unreadable or invalid configuration, a kubelet's pod on a host
//	      without Kubernetes, or another container on a Kubernetes node
//	8     CHECK: the pod's interface or namespace is missing
//	11    try again later
//	50    STATUS: pods cannot be added now
//	999   any other error; see the message
package cni

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net/http"
	"net/netip"
	"os"
	"time"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/types"
	"github.com/containernetworking/cni/pkg/version"

	"causeway/observe/api"
)

// Name is the plugin's binary name and its type in a network configuration.
const Name = "causeway-cni"

// DefaultRetryTimeout is how long the plugin retries transient failures, such as an
// agent that is still starting or pod labels that have not arrived.
// The agent's status reports a pod whose ADD has kept failing for a minute, until it succeeds
// or has not been retried for two.
const DefaultRetryTimeout = 20 * time.Second

// retryInterval is the delay between attempts.
const retryInterval = 200 * time.Millisecond

// Interface is the kernel state of a pod's network interface.
type Interface struct {
	MAC string
	MTU int // in bytes
	Up  bool
	// Addresses lists the interface's IPs, excluding link-local ones.
	Addresses []netip.Addr
	// Gateways are the next hops of the default routes through the interface.
	Gateways []netip.Addr
}

// Plugin handles one call from a container runtime.
type Plugin struct {
	// Version is the binary's version, for logging.
	Version string
	// RetryTimeout is the retry timeout. See DefaultRetryTimeout.
	RetryTimeout time.Duration
	// Look returns an interface in the network namespace at the path netns. The
	// error wraps fs.ErrNotExist if either does not exist.
	Look func(netns, name string) (Interface, error)
	// Remove deletes a pod's interface and its host-side peer. It succeeds if they do not
	// exist. It lets DEL succeed while the agent is down, though not while it hangs, so that a
	// full node can make room for a new agent.
	Remove func(netns, name string) error
}

// Run reads a CNI call from the environment (CNI_COMMAND and others) and stdin,
// writes the result to stdout and returns the exit code. Without a command, it
// prints a description of the plugin to stderr.
func (p *Plugin) Run() int {
	about := fmt.Sprintf(
		"%s %s is Causeway's CNI plugin. It is run by container runtimes; see docs/use/cni.md for its configuration.",
		Name, p.Version)
	cniErr := skel.PluginMainFuncsWithError(skel.CNIFuncs{
		Add:    func(args *skel.CmdArgs) error { return p.handle("ADD", args, p.add) },
		Del:    func(args *skel.CmdArgs) error { return p.handle("DEL", args, p.del) },
		Check:  func(args *skel.CmdArgs) error { return p.handle("CHECK", args, p.check) },
		GC:     func(args *skel.CmdArgs) error { return p.handle("GC", args, p.gc) },
		Status: func(args *skel.CmdArgs) error { return p.handle("STATUS", args, p.status) },
	}, version.PluginSupports("0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"), about)
	return exitCode(cniErr)
}

// exitCode prints a call's error, if it has one, and returns the exit code.
func exitCode(cniErr *types.Error) int {
	if cniErr == nil {
		return 0
	}
	if err := cniErr.Print(); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
	}
	return 1
}

// call is the state of one CNI invocation.
type call struct {
	*skel.CmdArgs
	conf   *Config
	client *api.Client
	log    *slog.Logger
	// held is set once the agent has told the pod to wait, which overrides the marker.
	held bool
}

// handle decodes the configuration, runs do within RetryTimeout, and logs
// the outcome.
func (p *Plugin) handle(verb string, args *skel.CmdArgs, do func(context.Context, *call) error) error {
	conf, err := decodeConfig(args.StdinData)
	if err != nil {
		return err
	}
	log, closer := openLog(conf)
	defer closer.Close()
	log = log.With("command", verb, "container", args.ContainerID, "pid", os.Getpid())
	log.Debug("called",
		"netns", args.Netns, "interface", args.IfName, "args", args.Args, "config", string(args.StdinData),
		"version", p.Version)
	client := api.NewClient(conf.Socket)
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), p.RetryTimeout)
	defer cancel()
	began := time.Now()
	err = do(ctx, &call{CmdArgs: args, conf: conf, client: client, log: log})
	if err != nil {
		failed := cniError(err)
		log.Error("failed", "code", failed.Code, "error", failed.Error(), "took", time.Since(began))
		return failed
	}
	log.Info("done", "took", time.Since(began))
	return nil
}

// openLog opens the configured log. If that fails, it disables logging rather
// than leave a pod without a network.
func openLog(conf *Config) (*slog.Logger, io.Closer) {
	discard := io.NopCloser(nil)
	if conf.LogFile == "" {
		return slog.New(slog.DiscardHandler), discard
	}
	file, err := os.OpenFile(conf.LogFile, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		fmt.Fprintf(os.Stderr, "%s: logging is disabled: %v\n", Name, err)
		return slog.New(slog.DiscardHandler), discard
	}
	return slog.New(slog.NewTextHandler(file, &slog.HandlerOptions{Level: conf.level})), file
}

// retry retries do until it succeeds, fails permanently or ctx ends. On
// timeout it returns the last error from before the deadline, if there was one.
func (c *call) retry(ctx context.Context, do func() error) error {
	var why error
	for {
		err := do()
		if err == nil || !isTransient(err) {
			return err
		}
		if why == nil || ctx.Err() == nil {
			if why == nil || why.Error() != err.Error() {
				c.log.Info("retrying", "error", err)
			}
			why = err
		}
		select {
		case <-time.After(retryInterval):
		case <-ctx.Done():
			return why
		}
	}
}

// isTransient reports whether err is transient.
func isTransient(err error) bool {
	if refused, ok := errors.AsType[*api.Error](err); ok {
		return codeOf(refused.Status) == types.ErrTryAgainLater
	}
	var known *types.Error
	return !errors.As(err, &known) && !errors.Is(err, fs.ErrPermission)
}

// cniError converts err to a CNI error with the appropriate code.
func cniError(err error) *types.Error {
	if known, ok := errors.AsType[*types.Error](err); ok {
		return known
	}
	var refused *api.Error
	switch {
	case errors.As(err, &refused):
		return types.NewError(codeOf(refused.Status), refused.Message, "")
	case errors.Is(err, fs.ErrPermission):
		return types.NewError(types.ErrIOFailure, err.Error(), "")
	case errors.Is(err, context.DeadlineExceeded):
		return types.NewError(types.ErrTryAgainLater, "the agent did not respond in time",
			"check the agent with clustermesh status")
	}
	return types.NewError(types.ErrTryAgainLater, err.Error(), "")
}

// codeOf maps the agent's HTTP status to a CNI error code.
func codeOf(status int) uint {
	switch status {
	case http.StatusBadRequest:
		return types.ErrInvalidEnvironmentVariables // the rest of the request is constant
	case http.StatusNotImplemented: // the network does not suit this node
		return types.ErrInvalidNetworkConfig
	case http.StatusServiceUnavailable, http.StatusNotFound: // pod not known yet, or deleted during ADD
		return types.ErrTryAgainLater
	}
	return types.ErrInternal
}
