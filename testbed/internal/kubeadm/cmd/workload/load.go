package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/netip"
	"os"
	"time"

	"causeway/testbed/internal/connload"
)

// load prints a line of JSON for each attempt. It ends with its standard input,
// because "kubectl exec" passes no signals.
func load(args []string) error {
	if len(args) != 2 {
		return errors.New("specify IP:PORT, and an interval such as 10ms")
	}
	address, err := netip.ParseAddrPort(args[0])
	if err != nil {
		return err
	}
	interval, err := time.ParseDuration(args[1])
	if err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		defer cancel()
		io.Copy(io.Discard, os.Stdin)
	}()

	out := json.NewEncoder(os.Stdout)
	connload.Run(ctx, address, interval, func(a connload.Attempt) { out.Encode(a) })
	return nil
}
