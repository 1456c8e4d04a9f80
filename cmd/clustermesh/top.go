package main

import (
	"context"
	"os"
	"strings"
	"sync"
	"time"

	"causeway/agent/api"
	"causeway/agent/overview"

	"github.com/spf13/cobra"
	"golang.org/x/term"
)

// topTimeout bounds how long one agent is waited for: what is cut off must not
// keep the rest from being shown.
const topTimeout = 3 * time.Second

func newTopCommand(e *env) *cobra.Command {
	f := formatTable
	var every time.Duration
	cmd := &cobra.Command{
		Use:   "top",
		Short: "All clusters, the ways between them, and global services, on one live screen",
		Long: `All clusters, the ways between them, and where each global service is served from, on one live screen, with each problem beside what mends it.

An agent of one cluster knows all others, and how the ways to it and from it are. With --all-contexts an agent of each cluster says how the
ways between the others are, too.

Keys: up and down choose a service, enter shows it, / filters by name, s sorts, q ends. Where the output is no terminal, it is printed once.`,
		Example: `  clustermesh top --all-contexts
  clustermesh top --node east/node1
  clustermesh top --context east -o json | jq .problems`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ask, err := e.topSources(cmd)
			if err != nil {
				return err
			}
			defer ask.close()
			if f != formatTable {
				return encode(e.out, f, overview.Of(ask.views(cmd.Context())), false)
			}
			if !e.terminal || !e.terminalIn {
				p := e.printer()
				p.printf("%s", (&topScreen{}).draw(p, ask.views(cmd.Context()), 0, 0))
				return nil
			}
			return e.liveTop(cmd.Context(), ask, every)
		},
	}
	e.outputFlag(cmd, &f)
	cmd.Flags().DurationVar(&every, "every", 1500*time.Millisecond, "ask the agents so often")
	return cmd
}

// sources are the agents that top asks.
type sources []source

type source struct {
	from   string
	client *api.Client
}

func (e *env) topSources(cmd *cobra.Command) (all sources, err error) {
	names, err := e.contexts(cmd)
	if err != nil {
		return nil, err
	}
	if len(names) == 0 {
		c, err := e.client(cmd)
		if err != nil {
			return nil, err
		}
		return sources{{c.Socket(), c}}, nil
	}
	for _, name := range names {
		c, err := e.inCluster(cmd, name, "")
		if err != nil {
			return nil, err
		}
		all = append(all, source{name, c})
	}
	return all, nil
}

func (s sources) close() {
	for _, one := range s {
		one.client.Close()
	}
}

// views asks all agents at the same time.
func (s sources) views(ctx context.Context) []overview.View {
	ctx, cancel := context.WithTimeout(ctx, topTimeout)
	defer cancel()
	views := make([]overview.View, len(s))
	var asked sync.WaitGroup
	for i, one := range s {
		asked.Go(func() {
			v := overview.View{From: one.from}
			if v.Status, v.Err = one.client.Status(ctx); v.Err == nil {
				v.Services, v.Err = one.client.Services(ctx)
			}
			views[i] = v
		})
	}
	asked.Wait()
	return views
}

// liveTop draws the screen anew whenever there is something new, or a key was pressed, until it is left.
func (e *env) liveTop(ctx context.Context, ask sources, every time.Duration) error {
	in, ok := e.in.(*os.File)
	if !ok {
		return usageError("top needs a terminal to read keys from")
	}
	before, err := term.MakeRaw(int(in.Fd()))
	if err != nil {
		return err
	}
	p := e.printer()
	p.printf("\x1b[?1049h\x1b[?25l") // a screen of its own, without a cursor
	defer func() {
		p.printf("\x1b[?25h\x1b[?1049l")
		_ = term.Restore(int(in.Fd()), before)
	}()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	news := make(chan []overview.View)
	go func() {
		for {
			views := ask.views(ctx)
			select {
			case news <- views:
			case <-ctx.Done():
				return
			}
			select {
			case <-time.After(every):
			case <-ctx.Done():
				return
			}
		}
	}()
	keys := make(chan string)
	go func() { // ends with the program, as nothing ends a read of a terminal
		for b := make([]byte, 16); ; {
			n, err := in.Read(b)
			if err != nil {
				cancel()
				return
			}
			select {
			case keys <- string(b[:n]):
			case <-ctx.Done():
				return
			}
		}
	}()
	screen := &topScreen{}
	for views := []overview.View(nil); ; {
		select {
		case views = <-news:
		case k := <-keys:
			if screen.key(k); screen.left {
				return nil
			}
		case <-ctx.Done():
			return nil
		}
		width, height, err := term.GetSize(int(in.Fd()))
		if err != nil {
			width, height = 80, 24
		}
		p.now = e.now()
		lines := splitLines(screen.draw(p, views, width, height))
		// Nothing follows the last line: on the screen's last one it would scroll.
		p.printf("\x1b[H%s\x1b[K\x1b[J", strings.Join(lines[:min(len(lines), height)], "\x1b[K\r\n"))
	}
}
