package inspectcmd

import (
	"context"
	"net/http/httptrace"
	"os"
	"strings"
	"sync"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"
	"causeway/observe/overview"

	"github.com/spf13/cobra"
	"golang.org/x/term"
)

// topTimeout limits the wait for one agent, so that an unreachable cluster does
// not hide the others.
const topTimeout = 3 * time.Second

func NewTopCommand(e *cli.Env) *cobra.Command {
	f := render.FormatTable
	var every time.Duration
	cmd := &cobra.Command{
		Use:   "top",
		Short: "Show a live overview of clusters, connectivity and global services",
		Long: `Show a live overview of all clusters, the connectivity between them, and the backends of each
global service. Problems are listed with their fixes.

One agent reports every cluster, but only the paths to and from its own. Use --all-contexts to
query an agent in each cluster and see all paths. The problems are those of all nodes of
each queried cluster, or with --node of that node.

Keys: up and down select a service, enter opens it, / filters by name, s changes the sort order,
and q quits. If the output is not a terminal, the overview is printed once.

With the ClusterRoles causeway-reader and causeway-operator, responses pass through the cluster's
etcd. A large mesh is then refreshed less often than --every specifies.`,
		Example: `  clustermesh top --all-contexts
  clustermesh top --node east/node1
  clustermesh top --context east -o json | jq .problems`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ask, err := topSources(e, cmd)
			if err != nil {
				return err
			}
			defer ask.close()
			if f != render.FormatTable {
				return render.Encode(e.Out, f, overview.Of(ask.views(cmd.Context(), "")), false)
			}
			if !e.Terminal || !e.TerminalIn {
				p := e.Printer()
				p.Printf("%s", (&topScreen{}).draw(p, ask.views(cmd.Context(), ""), 0, 0))
				return nil
			}
			return liveTop(cmd.Context(), e, ask, every)
		},
	}
	e.OutputFlag(cmd, &f)
	cmd.Flags().DurationVar(&every, "every", 1500*time.Millisecond, "refresh interval")
	return cmd
}

// sources are the agents that top queries.
type sources []source

type source struct {
	from   string
	flags  []string
	client *api.Client
	// relay is the connection last used, if it passes through Kubernetes objects.
	relay pollLimited
}

// pollLimited is a connection that limits polling; see relay.Dial.
type pollLimited interface{ PollDelay() time.Duration }

func topSources(e *cli.Env, cmd *cobra.Command) (all sources, err error) {
	names, err := e.Contexts(cmd)
	if err != nil {
		return nil, err
	}
	if len(names) == 0 {
		c, err := e.Client(cmd)
		if err != nil {
			return nil, err
		}
		return sources{{from: c.Socket(), flags: agentFlags("", cmd), client: cli.UnlessNode(cmd, c)}}, nil
	}
	for _, name := range names {
		c, err := e.InCluster(cmd, name, "")
		if err != nil {
			return nil, err
		}
		all = append(all, source{from: name, flags: agentFlags(name, cmd), client: cli.UnlessNode(cmd, c)})
	}
	return all, nil
}

func (s sources) close() {
	for _, one := range s {
		one.client.Close()
	}
}

// views queries all agents concurrently. Detail names a service to fetch in full.
func (s sources) views(ctx context.Context, detail string) []overview.View {
	views := make([]overview.View, len(s))
	var requested sync.WaitGroup
	for i := range s {
		requested.Go(func() { views[i] = s[i].view(ctx, detail) })
	}
	requested.Wait()
	return views
}

func (s *source) view(ctx context.Context, detail string) overview.View {
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GotConn: func(got httptrace.GotConnInfo) { s.relay, _ = got.Conn.(pollLimited) },
	})
	v := overview.View{From: s.from, Flags: s.flags}

	// Each request has its own time, because each may wait for a node that does not answer.
	bounded, cancel := context.WithTimeout(ctx, topTimeout)
	defer cancel()
	v.Status, v.Err = s.client.Status(bounded)
	if v.Err != nil {
		return v
	}

	bounded, cancel = context.WithTimeout(ctx, topTimeout)
	defer cancel()
	summary, err := s.client.ServiceSummary(bounded, detail)
	if err != nil {
		v.Err = err
		return v
	}

	v.Summary = summary.Global
	if summary.Detail != nil {
		v.Services = []api.Service{*summary.Detail}
	}
	return v
}

// delay returns the time to wait before the next refresh.
func (s sources) delay(every time.Duration) time.Duration {
	for _, one := range s {
		if one.relay != nil {
			every = max(every, one.relay.PollDelay())
		}
	}
	return every
}

// liveTop redraws the screen on each update or key press, until the user quits.
func liveTop(ctx context.Context, e *cli.Env, ask sources, every time.Duration) error {
	in, ok := e.In.(*os.File)
	if !ok {
		return cli.UsageError("top requires a terminal on stdin")
	}
	sized := in
	if out, ok := e.Out.(*os.File); ok {
		sized = out // on Windows, only the output has a size
	}
	before, err := term.MakeRaw(int(in.Fd()))
	if err != nil {
		return err
	}
	p := e.Printer()
	p.Printf("\x1b[?1049h\x1b[?25l") // alternate screen, hidden cursor
	defer func() {
		p.Printf("\x1b[?25h\x1b[?1049l")
		_ = term.Restore(int(in.Fd()), before)
	}()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	news := make(chan []overview.View)
	opened := make(chan string)
	go func() {
		for detail := ""; ; {
			views := ask.views(ctx, detail)
			select {
			case news <- views:
			case <-ctx.Done():
				return
			}
			select {
			case <-time.After(ask.delay(every)):
			case detail = <-opened:
			case <-ctx.Done():
				return
			}
		}
	}()
	keys := make(chan string)
	go func() { // runs until exit: a terminal read cannot be canceled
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
	requested := ""
	for views := []overview.View(nil); ; {
		request := opened
		if screen.open == requested {
			request = nil
		}
		select {
		case request <- screen.open:
			requested = screen.open
		case views = <-news:
		case k := <-keys:
			screen.key(k)
			if screen.left {
				return nil
			}
		case <-ctx.Done():
			return nil
		}
		width, height, err := term.GetSize(int(sized.Fd()))
		if err != nil {
			width = 80
			height = 24
		}
		p.Now = e.Now()
		lines := splitLines(screen.draw(p, views, width, height))
		// A newline after the screen's last line would scroll.
		p.Printf("\x1b[H%s\x1b[K\x1b[J", strings.Join(lines[:min(len(lines), height)], "\x1b[K\r\n"))
	}
}
