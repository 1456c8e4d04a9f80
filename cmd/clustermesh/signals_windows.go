package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"
)

// signalContext returns a context that ends on Ctrl-C or Ctrl-Break, or when
// the console is closed, which Go delivers as SIGTERM. Commands then clean up
// before they return, so a second signal changes nothing.
func signalContext() context.Context {
	ctx, _ := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	return ctx
}
