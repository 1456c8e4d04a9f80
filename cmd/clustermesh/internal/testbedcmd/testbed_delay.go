//go:build linux && !client && !image

package testbedcmd

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/internal/l4"
	"causeway/testbed"
)

func newTestbedDelayCommand() *cobra.Command {
	var d testbed.Distance
	var protocol string
	cmd := &cobra.Command{
		Use:   "delay A B RTT",
		Short: "Add latency, loss or a rate limit between two clusters or nodes",
		Long: `Add a round-trip time between A and B, half of it in each direction, until set to 0 or
healed. Each is a cluster (its nodes and etcd) or CLUSTER/NODE. The command replaces the
pair's earlier settings, and packets in flight still arrive.

--loss and --rate apply to each direction separately, so at 5% loss about 90% of round
trips succeed. Jitter does not reorder packets. Traffic above the rate waits in a
tail-drop queue; with a very short --queue, the limit acts like a policer.

From the first delay on, new TCP connections in the test-bed use CUBIC or Reno.`,
		Example: `  clustermesh testbed delay east west 80ms
  clustermesh testbed delay east west 250ms --jitter 20ms --loss 2 --rate 50mbit

  # Police only UDP
  clustermesh testbed delay east west 80ms --protocol udp --rate 1mbit --queue 1ms

  clustermesh testbed delay east west 0`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) != 3 {
				return cli.UsageError("specify two targets, each CLUSTER or CLUSTER/NODE, and an RTT: %s", cmd.UseLine())
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if d.RTT, err = time.ParseDuration(args[2]); err != nil {
				return cli.UsageError("invalid RTT %q: use a duration such as 80ms, or 0 to remove the delay", args[2])
			}
			d.Protocol = l4.Protocol(strings.ToUpper(protocol))
			if err := d.Validate(); err != nil {
				return cli.UsageError("%w", err)
			}
			bed, err := openBed(cmd)
			if err != nil {
				return err
			}
			return showLog(cmd, bed.Delay(cmd.Context(), args[0], args[1], d))
		},
	}
	linkFlags(cmd, &d)
	cmd.Flags().DurationVar(&d.Queue, "queue", 0,
		"with --rate, how long a full queue takes to drain (default: the RTT, at least 50ms)")
	cmd.Flags().StringVar(&protocol, "protocol", "", "apply --loss and --rate only to this `PROTOCOL`: udp or tcp")
	return cmd
}

// distanceFlags adds the flags that emulate a WAN between all clusters.
func distanceFlags(cmd *cobra.Command, d *testbed.Distance) {
	cmd.Flags().DurationVar(&d.RTT, "rtt", 0, "round-trip time between every two clusters, which healing does not remove")
	linkFlags(cmd, d)
}

func linkFlags(cmd *cobra.Command, d *testbed.Distance) {
	cmd.Flags().DurationVar(&d.Jitter, "jitter", 0, "vary the RTT by up to this much either way")
	cmd.Flags().Var((*percentFlag)(&d.Loss), "loss", "`PERCENT` of delayed packets to drop in each direction")
	cmd.Flags().Var(&d.Rate, "rate", "limit delayed traffic to this `RATE` in each direction, such as 500kbit or 10mbit")
}

// percentFlag is a number with an optional percent sign.
type percentFlag float64

func (f *percentFlag) Type() string   { return "PERCENT" }
func (f *percentFlag) String() string { return fmt.Sprint(float64(*f)) }
func (f *percentFlag) Set(s string) error {
	percent, err := strconv.ParseFloat(strings.TrimSuffix(s, "%"), 64)
	if err != nil {
		return errors.New("use a percentage, such as 2 or 0.5%")
	}
	*f = percentFlag(percent)
	return nil
}

// newTestbedDelayLineCommand is started by the test-bed, not by users.
func newTestbedDelayLineCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "delay-line SOCKET",
		Short:   "Delay packets on the test-bed's underlay",
		Example: "  clustermesh testbed delay-line /run/causeway/testbed/delay.sock",
		Hidden:  true,
		Args:    cobra.ExactArgs(1),
		RunE:    func(cmd *cobra.Command, args []string) error { return testbed.ServeDelayLine(cmd.Context(), args[0]) },
	}
}

func delayText(d testbed.DelayStatus) string {
	if d.Problem != "" {
		return fmt.Sprintf("delay: %v; error: %s", d.Delay, d.Problem)
	}
	return fmt.Sprintf("delay: %v (%d packets carried, %d lost, %d dropped by a full queue)",
		d.Delay, d.Carried, d.Lost, d.Overflowed)
}
