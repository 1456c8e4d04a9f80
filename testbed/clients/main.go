// Clients checks that the L7 proxy is transparent. Each row in table.go is a
// client behavior, which real clients exercise against real servers, both
// directly and through the proxy. The results must match unless the row
// explains the difference.
//
//	go run ./testbed/clients                            # all rows, this checkout's proxy
//	go run ./testbed/clients -run 'upload.*curl'        # matching rows
//	go run ./testbed/clients -also old=/tmp/clustermesh # also another binary's proxy
//
// Clients and servers take a row's words as arguments and report their results
// as JSON. The Go ones are in this package, and the others in programs/.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"
)

func main() {
	if role(os.Args) {
		return
	}
	o := options{ways: []way{direct}}
	program := flag.String("clustermesh", "", "the `PROGRAM` whose proxy is tried; by default the one that this is built with")
	only := flag.String("run", "", "only lines that match this `PATTERN`, which are \"NAME, CLIENT, SERVER\"")
	flag.DurationVar(&o.long, "long", 20*time.Second, "how long each show goes on that goes on for long")
	flag.BoolVar(&o.verbose, "v", false, "print what was seen, too")
	var also []way
	flag.Func("also", "`NAME=PROGRAM` whose proxy is one more column; may be given again", func(s string) error {
		name, program, ok := strings.Cut(s, "=")
		if !ok {
			return fmt.Errorf("want NAME=PROGRAM, as in old=/tmp/clustermesh")
		}
		also = append(also, way{name, program})
		return nil
	})
	flag.Parse()
	pattern, err := regexp.Compile(*only)
	if err != nil {
		fmt.Fprintln(os.Stderr, "-run:", err)
		os.Exit(2)
	}
	if *program == "" {
		*program = os.Args[0]
	}
	o.ways = append(append(o.ways, way{"proxy", *program}), also...)
	dir, err := os.MkdirTemp("", "causeway-clients.")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	o.programs = filepath.Join(dir, "programs")
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	if err = unpack(dir); err == nil {
		err = show(ctx, o, pattern)
	}
	_ = os.RemoveAll(dir)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// role runs this process as one of the package's child programs. It returns false
// if it is not one.
func role(args []string) bool {
	if len(args) < 3 {
		return false
	}
	var err error
	switch args[1] {
	case "serve":
		err = serve(args[2], args[3:])
	case "ask":
		err = ask(args[2], args[3:])
	case "proxy":
		err = proxy(args[2:])
	default:
		return false
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, strings.Join(args[1:], " ")+":", err)
		os.Exit(1)
	}
	return true
}
