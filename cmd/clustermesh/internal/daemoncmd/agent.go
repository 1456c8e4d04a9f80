//go:build linux && !client

package daemoncmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync"
	"time"

	"causeway/agent"
	"causeway/agent/host/hostgroup"
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/heap"
	"causeway/internal/ifaddr"
	"causeway/internal/wait"
	"causeway/k8s/install"

	"github.com/spf13/cobra"
)

func NewAgentCommand() *cobra.Command {
	var file, confDir string
	var check bool
	cmd := &cobra.Command{
		Use:   "agent --config FILE",
		Short: "Run the node agent",
		Long: `Run the node agent until SIGINT or SIGTERM. The datapath keeps forwarding after the
agent exits.`,
		Example: "  clustermesh agent --config /etc/causeway/agent.yaml\n  clustermesh agent --config /etc/causeway/agent.yaml --check",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			trimMemory(cmd)
			if file == "" {
				return cli.UsageError("no configuration file: specify one with --config FILE")
			}
			if check {
				return checkAgentConfig(cmd.OutOrStdout(), file)
			}
			return (&agentProcess{file: file, confDir: confDir}).run(cmd.Context())
		},
	}
	cmd.Flags().StringVar(&file, "config", "", "agent configuration `FILE` (YAML)")
	cmd.Flags().BoolVar(&check, "check", false, "validate the configuration and exit")
	cmd.Flags().StringVar(&confDir, "cni-conf-dir", "", "with cluster.chained, the CNI configuration `DIR` in which to keep the file from \"prepare-node\" in sync with the primary plugin's")
	return cmd
}

func checkAgentConfig(out io.Writer, file string) error {
	cfg, err := agent.LoadConfig(file)
	if err != nil {
		return err
	}
	if _, err := newLogger(cfg.LogLevel); err != nil {
		return err
	}
	if err := cfg.CheckFiles(); err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	_, err = fmt.Fprintf(out, "%s: valid configuration for node %s of cluster %s\n", file, cfg.Node.Name, cfg.Cluster.Name)
	return err
}

// Delays between the attempts of an agent that fails while its plugin is in the
// CNI chain.
const firstAgentRetry, longestAgentRetry = time.Second, 30 * time.Second

// nodeWait is how long an agent retries reading its Node. Exiting would cost a restart's
// backoff, but only an exit shows the reason in the pod's status. It must stay well
// below gateGrace of package newnodes, which takes a running agent to be in the chain.
const nodeWait = time.Minute

// agentProcess runs the agent.
type agentProcess struct {
	file, confDir string
	// setup guards the settings and tasks that last as long as the process.
	setup sync.Once
}

// run returns nil when ctx is done. A failure normally ends the process. While
// the plugin is in another plugin's chain, that would stop all new pods, so the
// process stands in for the agent and retries instead.
func (p *agentProcess) run(ctx context.Context) error {
	log := slog.New(agent.NewLogHandler(os.Stderr, slog.LevelInfo))
	joined, err := hostgroup.AwaitAgent(ctx, p.file, log)
	if ctx.Err() != nil {
		return nil
	}
	if err != nil {
		return err
	}

	pauses := wait.NewBackoff(firstAgentRetry, longestAgentRetry)
	for {
		cfg, err := p.loadConfig(ctx, log)
		if err == nil {
			cfg.Joined = joined
			err = p.runOnce(ctx, cfg)
		}
		if err == nil || ctx.Err() != nil {
			return nil
		}
		if !p.inChain(cfg) {
			return err
		}
		log.Error("the agent has failed; will retry, and meanwhile start the pods that do not need it", "error", err)
		standing, cancel := context.WithTimeout(ctx, pauses.NextBackOff())
		failed := agent.ServeFallback(standing, cfg, err, log)
		cancel()
		if failed != nil {
			return errors.Join(err, failed)
		}
	}
}

func (p *agentProcess) inChain(cfg agent.Config) bool {
	return p.confDir != "" && cfg.Cluster.Chained && install.InChain(p.confDir)
}

// loadConfig waits for a new node's Node, unless pods need a stand-in meanwhile.
func (p *agentProcess) loadConfig(ctx context.Context, log *slog.Logger) (agent.Config, error) {
	var logged string
	for began := time.Now(); ; {
		cfg, err := agent.LoadConfig(p.file)
		if !errors.As(err, new(agent.NodeError)) || p.inChain(cfg) || time.Since(began) > nodeWait {
			return cfg, err
		}

		if err.Error() != logged {
			logged = err.Error()
			log.Warn("failed to read this node's addresses; will retry", "error", err)
		}
		if !wait.Sleep(ctx, firstAgentRetry) {
			return cfg, err
		}
	}
}

func (p *agentProcess) runOnce(ctx context.Context, cfg agent.Config) error {
	log, err := newLogger(cfg.LogLevel)
	if err != nil {
		return err
	}
	cfg.CNIConfDir = p.confDir
	chained := cfg.Cluster.Chained && p.confDir != ""
	if chained {
		cfg.JoinChain = func() error { return install.JoinChain(p.confDir) }
	}
	p.setup.Do(func() {
		if err := setTimerSlack(agentTimerSlack); err != nil {
			log.Warn("failed to set timer slack; the agent will use more CPU", "error", err)
		}
		heap.Compact()
		go adaptGOMAXPROCS(ctx)
		if chained {
			go install.FollowConfig(ctx, p.confDir, log)
		}
	})
	ctx, cancel := ifaddr.While(ctx, cfg.Node.Interface, cfg.Node.Address)
	defer cancel()
	for err = agent.ErrRenumbered; errors.Is(err, agent.ErrRenumbered) && ctx.Err() == nil; {
		err = agent.Run(ctx, cfg, log)
	}
	return ifaddr.Changed(ctx, err)
}

// newLogger returns a logger that writes to stderr.
func newLogger(level string) (*slog.Logger, error) {
	var l slog.Level
	if level != "" {
		if err := l.UnmarshalText([]byte(level)); err != nil {
			return nil, cli.UsageError("logLevel %q: must be debug, info, warn or error", level)
		}
	}
	return slog.New(agent.NewLogHandler(os.Stderr, l)), nil
}
