//go:build linux && !client

package main

import (
	"errors"
	"fmt"
	"log/slog"
	"os"

	"causeway/agent"
	"causeway/cmd/clustermesh/heap"
	"causeway/k8s/install"

	"github.com/spf13/cobra"
)

func newAgentCommand() *cobra.Command {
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
			if file == "" {
				return usageError("no configuration file: specify one with --config FILE")
			}
			cfg, err := agent.LoadConfig(file)
			if err != nil {
				return err
			}
			log, err := newLogger(cfg.LogLevel)
			if err != nil {
				return err
			}
			if check {
				if err := cfg.CheckFiles(); err != nil {
					return fmt.Errorf("%s: %w", file, err)
				}
				_, err := fmt.Fprintf(cmd.OutOrStdout(), "%s: valid configuration for node %s of cluster %s\n", file, cfg.Node.Name, cfg.Cluster.Name)
				return err
			}
			if err := setTimerSlack(agentTimerSlack); err != nil {
				log.Warn("failed to set timer slack; the agent will use more CPU", "error", err)
			}
			heap.Compact()
			go followLoad(cmd.Context())
			if cfg.Cluster.Chained && confDir != "" {
				cfg.CNIConfDir = confDir
				go install.FollowConfig(cmd.Context(), confDir, log)
			}
			for err = agent.ErrRenumbered; errors.Is(err, agent.ErrRenumbered) && cmd.Context().Err() == nil; {
				err = agent.Run(cmd.Context(), cfg, log)
			}
			if err != nil && cmd.Context().Err() == nil {
				return err
			}
			return nil // told to end, which is the only way that it ends well
		},
	}
	cmd.Flags().StringVar(&file, "config", "", "agent configuration `FILE` (YAML)")
	cmd.Flags().BoolVar(&check, "check", false, "validate the configuration and exit")
	cmd.Flags().StringVar(&confDir, "cni-conf-dir", "", "with cluster.chained, the CNI configuration `DIR` in which to keep the file from \"prepare-node\" in sync with the primary plugin's")
	return cmd
}

// newLogger writes to stderr, for whoever runs the agent to keep.
func newLogger(level string) (*slog.Logger, error) {
	var l slog.Level
	if level != "" {
		if err := l.UnmarshalText([]byte(level)); err != nil {
			return nil, usageError("logLevel %q: must be debug, info, warn or error", level)
		}
	}
	return slog.New(agent.NewLogHandler(os.Stderr, l)), nil
}
