// Command interfaces times what users call, at a usual size and at ten times that: the CLI's
// commands, the UI's pages, backup and restore. With -publish, it measures the publication of
// one pod's backends instead. It needs root.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"causeway/testbed/bench/internal/clibed"
)

func main() {
	program := flag.String("clustermesh", "", "the `PROGRAM` to measure")
	only := flag.String("only", "", "time only the interfaces that match this `REGEXP`")
	publish := flag.Bool("publish", false, "measure the publication of a pod that backs thousands of Services")
	services := flag.Int("services", 0, "with -publish, measure only this `NUMBER` of Services")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	var err error
	switch {
	case *program == "" || flag.NArg() > 0:
		err = errors.New("specify -clustermesh, and no arguments")
	case *publish && *services > 0:
		err = measurePublishing(ctx, *program, []int{*services})
	case *publish:
		err = measurePublishing(ctx, *program, []int{1, 1000, 4000, 10_000})
	default:
		err = measureInterfaces(ctx, *program, *only)
	}

	if err != nil {
		fmt.Fprintln(os.Stderr, "interfaces:", err)
		stop()
		os.Exit(1)
	}
}

// manifestOf repeats a format, which has one number, for each of a range.
func manifestOf(format string, from, to int) string {
	var manifest strings.Builder
	for i := from; i < to; i++ {
		fmt.Fprintf(&manifest, "---\n"+format+"\n", i)
	}
	return manifest.String()
}

// applyMany applies objects in files of a size that every version accepts.
func applyMany(ctx context.Context, bed *clibed.Bed, node, kind, format string, count, perFile int) error {
	for from := 0; from < count; from += perFile {
		if err := bed.Apply(ctx, node, kind, manifestOf(format, from, min(from+perFile, count))); err != nil {
			return err
		}
	}
	return nil
}

const (
	servicesPerFile = 60
	serviceFormat   = `{apiVersion: v1, kind: Service, metadata: {name: own-%d, annotations: {service.cilium.io/global: "true"}},
  spec: {selector: {app: backend}, ports: [{port: 80, targetPort: 8080}]}}`
)
