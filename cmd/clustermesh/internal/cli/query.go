package cli

import (
	"context"
	"errors"
	"iter"
	"strings"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

// Query is a command that fetches one resource from the agent and prints it, once
// or on every change.
type Query[T any] struct {
	Use, Short, Long string
	Example          string
	Get              func(*api.Client, context.Context) (T, error)
	// Watch is nil if the resource cannot be watched.
	Watch func(*api.Client, context.Context) iter.Seq2[T, error]
	Print func(*render.Printer, T)
	// Filter, if set, adds -n and a name argument, and applies them to the response.
	Filter func(T, Selection) T
	// Verdict, if set, derives the exit status from the response. A watch ignores it.
	Verdict func(T) error
	// ForCluster gives Get and Watch a client for all nodes if [Env.AsksCluster].
	ForCluster bool
}

// Command returns the query as a command, with its flags.
func (q Query[T]) Command(e *Env) *cobra.Command { return q.untyped().command(e) }

// Run prints the resource once, or on every change if watching.
func (q Query[T]) Run(ctx context.Context, e *Env, c *api.Client, f render.Format, watching bool) error {
	return q.untyped().run(ctx, e, c, f, watching)
}

// query implements Query, so that the logic is not compiled for every resource.
type query Query[any]

func (q Query[T]) untyped() query {
	u := query{
		Use: q.Use, Short: q.Short, Long: q.Long, Example: q.Example, ForCluster: q.ForCluster,
		Get:   func(c *api.Client, ctx context.Context) (any, error) { return q.Get(c, ctx) },
		Print: func(p *render.Printer, v any) { q.Print(p, v.(T)) },
	}
	if q.Watch != nil {
		u.Watch = func(c *api.Client, ctx context.Context) iter.Seq2[any, error] {
			return func(yield func(any, error) bool) {
				q.Watch(c, ctx)(func(v T, err error) bool { return yield(v, err) })
			}
		}
	}
	if q.Filter != nil {
		u.Filter = func(v any, s Selection) any { return q.Filter(v.(T), s) }
	}
	if q.Verdict != nil {
		u.Verdict = func(v any) error { return q.Verdict(v.(T)) }
	}
	return u
}

func (q query) command(e *Env) *cobra.Command {
	f := render.FormatTable
	var watching bool
	var only Selection
	cmd := &cobra.Command{
		Use:     q.Use,
		Short:   q.Short,
		Long:    q.Long,
		Example: q.Example,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := e.Client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			if q.ForCluster && e.AsksCluster(cmd) {
				c = c.ForCluster()
			}
			if len(args) > 0 {
				only.Name = args[0]
			}
			return q.only(only).run(cmd.Context(), e, c, f, watching)
		},
	}
	if q.Filter != nil {
		cmd.Use += " [NAME]"
		cmd.Args = cobra.MaximumNArgs(1)
		only.addFlags(cmd)
	}
	e.OutputFlag(cmd, &f)
	if q.Watch != nil {
		WatchFlag(cmd, &watching)
	}
	return cmd
}

// only returns the query restricted to a selection.
func (q query) only(p Selection) query {
	if q.Filter == nil || p == (Selection{}) {
		return q
	}
	get := q.Get
	watch := q.Watch
	q.Get = func(c *api.Client, ctx context.Context) (any, error) {
		v, err := get(c, ctx)
		return q.Filter(v, p), err
	}
	if watch != nil {
		q.Watch = func(c *api.Client, ctx context.Context) iter.Seq2[any, error] {
			return func(yield func(any, error) bool) {
				for v, err := range watch(c, ctx) {
					if !yield(q.Filter(v, p), err) {
						return
					}
				}
			}
		}
	}
	return q
}

// Selection filters a list by namespace and name.
type Selection struct{ Namespace, Name string }

func (p *Selection) addFlags(cmd *cobra.Command) {
	cmd.Flags().StringVarP(&p.Namespace, "namespace", "n", "", "filter by `NAMESPACE`")
	cmd.Flags().BoolP("all-namespaces", "A", false, "list all namespaces (the default)")
	cmd.MarkFlagsMutuallyExclusive("namespace", "all-namespaces")
}

// Matches reports whether "NAMESPACE/NAME" is selected. The selection's name may
// omit the namespace.
func (p Selection) Matches(of string) bool {
	namespace, name, _ := strings.Cut(of, "/")
	return (p.Namespace == "" || p.Namespace == namespace) && (p.Name == "" || p.Name == name || p.Name == of)
}

// WatchFlag adds --watch to a command.
func WatchFlag(cmd *cobra.Command, watching *bool) {
	cmd.Flags().BoolVarP(watching, "watch", "w", false, "reprint on every change until interrupted")
}

func (q query) run(ctx context.Context, e *Env, c *api.Client, f render.Format, watching bool) error {
	show := q.Print
	rename := ShowImports(ctx, c)
	q.Print = func(p *render.Printer, v any) {
		p.Rename = rename
		show(p, v)
	}
	if watching {
		return q.follow(ctx, e, c, f)
	}
	return q.once(ctx, e, c, f)
}

func (q query) once(ctx context.Context, e *Env, c *api.Client, f render.Format) error {
	v, err := q.Get(c, ctx)
	if err != nil {
		return err
	}
	if f == render.FormatTable {
		q.Print(e.Printer(), v)
	} else if err := render.Encode(e.Out, f, v, false); err != nil {
		return err
	}
	if q.Verdict != nil {
		return q.Verdict(v)
	}
	return nil
}

// follow prints each update until ctx is canceled, which is the normal way to end
// a watch.
func (q query) follow(ctx context.Context, e *Env, c *api.Client, f render.Format) error {
	for v, err := range q.Watch(c, ctx) {
		switch {
		case errors.Is(err, context.Canceled) && ctx.Err() != nil:
			return nil
		case err != nil:
			return err
		case f != render.FormatTable:
			if err := render.Encode(e.Out, f, v, true); err != nil {
				return err
			}
		default:
			q.redraw(e, v)
		}
	}
	return nil
}

// redraw replaces the previous output on a terminal, and appends to it otherwise.
func (q query) redraw(e *Env, v any) {
	p := e.Printer()
	if e.Terminal {
		p.Printf("\x1b[H\x1b[2J")
	}
	p.Printf("%s\n", p.Now.Format("15:04:05.000"))
	q.Print(p, v)
	if !e.Terminal {
		p.Printf("\n")
	}
}
