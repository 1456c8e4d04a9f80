package inspectcmd

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/cmd/clustermesh/internal/servicecmd"
	"causeway/internal/phrase"
	"causeway/observe/api"
	"causeway/observe/overview"
)

// topScreen is the view state that the keyboard controls.
type topScreen struct {
	selected int    // index into shown
	open     string // the Service in the detail view
	filter   string
	typing   bool // the user is typing a filter
	byName   bool // sort by name instead of problems first
	left     bool
	shown    []string // Service names, in display order
}

// key handles the terminal's byte sequence for one key press.
func (s *topScreen) key(k string) {
	switch {
	case k == "\x03":
		s.left = true
	case s.typing:
		s.typeFilter(k)
	case k == "q":
		s.left = true
	case k == "\x1b", s.open != "" && k == "\r":
		s.open = ""
		s.filter = ""
	case k == "\r" && s.selected < len(s.shown):
		s.open = s.shown[s.selected]
	case k == "/":
		s.typing = true
		s.filter = ""
	case k == "s":
		s.byName = !s.byName
	case k == "\x1b[A", k == "\x1bOA", k == "k":
		s.selected--
	case k == "\x1b[B", k == "\x1bOB", k == "j":
		s.selected++
	case k == "\x1b[5~":
		s.selected -= 10
	case k == "\x1b[6~", k == " ":
		s.selected += 10
	}
	s.selected = max(0, min(s.selected, len(s.shown)-1))
}

func (s *topScreen) typeFilter(k string) {
	switch k {
	case "\r", "\x1b":
		s.typing = false
	case "\x7f", "\b":
		if _, size := utf8.DecodeLastRuneInString(s.filter); size > 0 {
			s.filter = s.filter[:len(s.filter)-size]
		}
	default:
		s.filter += strings.Map(func(r rune) rune {
			if render.Unprintable(r) {
				return -1
			}
			return r
		}, k)
	}
	s.selected = 0
}

// draw renders the screen within width, and approximately within height. 0 means
// no limit.
func (s *topScreen) draw(p *render.Printer, views []overview.View, width, height int) string {
	var out bytes.Buffer
	q := *p
	q.OneLine = true
	q.W = &out
	mesh := overview.Of(views)
	if s.open != "" {
		drawService(&q, views, s.open)
		return truncateLines(out.String(), width)
	}
	incident := incidentOf(views)
	drawSummary(&q, mesh, incident, width)
	incident.draw(&q, width, height)
	tables := clusterTables(mesh)
	fits := slices.IndexFunc(tables, func(t *render.Table) bool { return t.Width() <= width || width == 0 })
	if fits < 0 {
		fits = len(tables) - 1
	}
	q.Table(tables[fits])
	drawAliases(&q, mesh, width, height)
	q.Printf("\n")
	s.drawServices(&q, mesh, width, height-bytes.Count(out.Bytes(), []byte("\n")))
	return truncateLines(out.String(), width)
}

func drawSummary(p *render.Printer, mesh *overview.Mesh, incident meshIncident, width int) {
	nodes := 0
	for _, c := range mesh.Clusters {
		nodes += c.Nodes
	}
	problems := len(incident.causes)
	for _, s := range mesh.Services {
		if s.Problem != "" {
			problems++
		}
	}
	left := fmt.Sprintf("MESH  %s, %s, %s", render.Plural(len(mesh.Clusters), "cluster"), render.Plural(nodes, "node"), render.Plural(len(mesh.Services), "global service"))
	right := "healthy"
	color := render.Green
	switch {
	case problems > 0:
		right = render.Plural(problems, "problem")
		color = render.Red
	case len(incident.services) > 0:
		right = "failed over"
		color = render.Yellow
	}
	gap := max(3, min(width, 100)-len(left)-len(right))
	p.Printf("%s%s%s\n\n", p.Paint(render.Bold, left), strings.Repeat(" ", gap), p.Paint(color, right))
}

// drawAliases prints a line for each peer whose CIDRs have aliases in a cluster.
func drawAliases(p *render.Printer, mesh *overview.Mesh, width, height int) {
	var lines []string
	for _, c := range mesh.Clusters {
		for _, peer := range slices.Sorted(maps.Keys(c.Aliases)) {
			lines = append(lines, fmt.Sprintf("in %s, %s's %v", c.Name, peer, c.Aliases[peer]))
		}
	}
	if room := max(2, height/8); height > 0 && len(lines) > room {
		lines = phrase.Shorten(lines, room-1, "and %d more lines of alias CIDRs: see clustermesh peers")
	}
	for _, line := range lines {
		// Never truncate a CIDR, because it would read as a different one.
		for width > 0 && len(line)+2 > width && strings.Count(line, " is ") > 1 {
			line = line[:strings.LastIndex(line, ", ")] + " …"
		}
		p.Printf("  %s\n", p.Paint(render.Faint, render.Printable(line)))
	}
}

// clusterTables returns the variants of the cluster table, widest first.
func clusterTables(mesh *overview.Mesh) []*render.Table {
	var tables []*render.Table
	for narrow := range 4 {
		header := []string{"CLUSTER", "NODES", "STORE", "MTU"}
		if narrow < 2 {
			header = append(header, "ENCRYPTED")
		}
		if narrow < 1 {
			header = append(header, "VERSION")
		}
		if narrow < 3 {
			for _, to := range mesh.Clusters {
				header = append(header, "→ "+render.Printable(to.Name))
			}
		} else {
			header = append(header, "WORST PATH")
		}
		t := render.NewTable(header...)
		for _, c := range mesh.Clusters {
			cells := []any{c.Name, outOf(c.Alive, c.Nodes), "-", mtuText(&c)}
			if c.Members > 0 {
				cells[2] = outOf(c.Answering, c.Members)
			}
			if narrow < 2 {
				cells = append(cells, string(c.Encrypted))
			}
			if narrow < 1 {
				cells = append(cells, c.Version)
			}
			if narrow < 3 {
				for _, to := range mesh.Clusters {
					cells = append(cells, linkText(&c, to.Name))
				}
			} else {
				cells = append(cells, worstLink(&c, mesh.Clusters))
			}
			t.Add(cells...)
		}
		t.Alarm = func(cell string) bool { return strings.HasSuffix(cell, "!") }
		tables = append(tables, t)
	}
	return tables
}

// outOf returns "2/3 !" or "3/3".
func outOf(n, of int) string {
	if n < of {
		return fmt.Sprintf("%d/%d !", n, of)
	}
	return fmt.Sprintf("%d/%d", n, of)
}

// mtuText formats the MTU of a cluster's links: one number or, if they differ,
// one per link in column order.
func mtuText(c *overview.Cluster) string {
	var all []string
	for _, to := range slices.Sorted(maps.Keys(c.Links)) {
		if mtu := c.Links[to].MTU; mtu > 0 {
			all = append(all, strconv.Itoa(mtu))
		}
	}
	if len(slices.Compact(slices.Clone(all))) == 1 {
		return all[0]
	}
	return strings.Join(all, "/")
}

// highLossPercent is the packet loss at which a link is highlighted.
const highLossPercent = 2

func linkText(c *overview.Cluster, to string) string {
	link, known := c.Links[to]
	path := strings.TrimLeft(render.Printable(link.Path)+" ", " ")
	switch {
	case c.Name == to:
		return "-"
	case !known:
		return "?"
	case !link.OK:
		return path + "broken !"
	case link.BrokenPairs > 0:
		return path + render.Plural(link.BrokenPairs, "pair") + " down !"
	case link.Loss >= highLossPercent:
		return path + fmt.Sprintf("%.3g ms %.0f %% !", link.RTT, link.Loss)
	}
	return path + fmt.Sprintf("%.3g ms %.0f %%", link.RTT, link.Loss)
}

func worstLink(c *overview.Cluster, all []overview.Cluster) string {
	worst := "-"
	for _, to := range all {
		link, known := c.Links[to.Name]
		troubled := !link.OK || link.BrokenPairs > 0 || link.Loss >= highLossPercent
		if known && to.Name != c.Name && (worst == "-" || troubled) {
			worst = "→ " + to.Name + " " + linkText(c, to.Name)
		}
	}
	return worst
}

// drawServices draws as many Services as fit, or all of them if the height is unlimited.
func (s *topScreen) drawServices(p *render.Printer, mesh *overview.Mesh, width, lines int) {
	services := slices.Clone(mesh.Services)
	for i, v := range services {
		services[i].Name = api.GlobalService{Name: v.Name, Import: v.Import}.ShownName()
	}
	slices.SortFunc(services, func(a, b overview.Service) int { return cmp.Compare(a.Name, b.Name) })
	services = slices.DeleteFunc(services, func(v overview.Service) bool { return !strings.Contains(v.Name, s.filter) })
	if !s.byName {
		slices.SortStableFunc(services, func(a, b overview.Service) int {
			return cmp.Compare(render.BoolToInt(a.Problem == ""), render.BoolToInt(b.Problem == ""))
		})
	}
	s.shown = nil
	for _, v := range services {
		s.shown = append(s.shown, v.Name)
	}
	s.selected = max(0, min(s.selected, len(services)-1))
	if s.typing || s.filter != "" {
		p.Printf("/%s\n", render.Printable(s.filter))
	}
	t := serviceShares(mesh, services)
	if width > 0 && t.Width() > width {
		t = narrowShares(services, width)
	}
	var all bytes.Buffer
	q := *p
	q.W = &all
	q.Table(t)
	rows := splitLines(all.String())
	p.Printf("%s\n", rows[0])
	from := 0
	room := len(services)
	if lines > 0 {
		room = max(1, lines-3)
		from = max(0, min(s.selected-room/2, len(services)-room))
	}
	for i, used := from, 0; i < len(services) && used < room; i++ {
		row := rows[i+1]
		if i == s.selected && lines > 0 && p.Colour {
			row = "\x1b[7m" + row + render.Plain
		}
		p.Printf("%s\n", row)
		used++
		if services[i].Problem != "" {
			text := wrap(render.Printable(services[i].Problem), width, *p, render.Red)
			used += 1 + strings.Count(text, "\n")
			p.Printf("%s\n", text)
		}
	}
}

// serviceShares returns a table with a column of serving backends per cluster.
func serviceShares(mesh *overview.Mesh, services []overview.Service) *render.Table {
	header := []string{"SERVICE"}
	for _, c := range mesh.Clusters {
		header = append(header, strings.ToUpper(render.Printable(c.Name)))
	}
	t := render.NewTable(header...)
	t.Alarm = func(cell string) bool { return strings.HasSuffix(cell, "!") }
	for _, s := range services {
		cells := []any{s.Name}
		for _, c := range mesh.Clusters {
			text := "-"
			if n, declared := s.Clusters[c.Name]; declared {
				text = outOf(n.Serving, n.All)
			}
			cells = append(cells, text)
		}
		t.Add(cells...)
	}
	return t
}

// narrowShares is the narrow variant, with one column for all clusters and short names.
func narrowShares(services []overview.Service, width int) *render.Table {
	t := render.NewTable("SERVICE", "SERVING")
	t.Alarm = func(cell string) bool { return strings.HasSuffix(cell, "!") }
	for _, s := range services {
		var sum overview.Backends
		for _, n := range s.Clusters {
			sum.Serving += n.Serving
			sum.All += n.All
		}
		t.Add(shorten(s.Name, width-12), outOf(sum.Serving, sum.All))
	}
	return t
}

// drawService shows one service with its frontends and backends.
func drawService(p *render.Printer, views []overview.View, name string) {
	for _, v := range views {
		i := slices.IndexFunc(v.Services, func(s api.Service) bool { return s.Name.String() == name || s.ShownName().String() == name })
		if i < 0 {
			continue
		}
		s := &v.Services[i]
		p.Printf("%s\n\n", p.Paint(render.Bold, render.Printable(name)))
		if problem := overview.Diagnose(s); problem != "" {
			p.Printf("  ! %s\n\n", p.Paint(render.Red, render.Printable(problem)))
		}
		p.Table(servicecmd.ServiceTable([]api.Service{*s}))
		p.Printf("\n")
		t := render.NewTable("BACKEND", "CLUSTER", "NODE", "STATE")
		for _, b := range s.Backends {
			state := b.Status.Kind
			if b.Standby && !b.NodeDown {
				state = "standby"
			} else if b.Quarantined {
				state = "out of service"
			}
			t.Add(render.HostPort(b.Address.String(), b.Number, string(b.Port.Protocol))+render.RealSuffix(b.Real), b.Cluster, b.Node, state)
		}
		p.Table(t)
		return
	}
	for _, v := range views {
		if slices.ContainsFunc(v.Summary, func(s api.GlobalService) bool { return s.Name == name }) {
			p.Printf("loading %s\n", render.Printable(name))
			return
		}
	}
	p.Printf("%s no longer exists\n", render.Printable(name))
}

// shorten keeps the end of a name, which is more distinctive than its start.
func shorten(name string, width int) string {
	if n := utf8.RuneCountInString(name); width > 1 && n > width {
		return "…" + string([]rune(name)[n-width+1:])
	}
	return name
}

func splitLines(text string) []string { return strings.Split(strings.TrimSuffix(text, "\n"), "\n") }

// wrap word-wraps a problem below its subject.
func wrap(text string, width int, p render.Printer, color string) string {
	line := "  !"
	var lines []string
	for word := range strings.FieldsSeq(text) {
		if width > 0 && utf8.RuneCountInString(line)+1+utf8.RuneCountInString(word) > width {
			lines = append(lines, p.Paint(color, line))
			line = "   "
		}
		line += " " + word
	}
	return strings.Join(append(lines, p.Paint(color, line)), "\n")
}

// truncateLines truncates lines that are still too long. Color codes have no width.
func truncateLines(text string, width int) string {
	if width <= 0 {
		return text
	}
	lines := splitLines(text)
	for i, line := range lines {
		lines[i] = truncateLine(line, width)
	}
	return strings.Join(lines, "\n") + "\n"
}

func truncateLine(line string, width int) string {
	var out strings.Builder
	room := width
	escape := false
	for _, r := range line {
		switch {
		case r == '\x1b':
			escape = true
		case escape:
			escape = r != 'm'
		case room == 0:
			continue
		default:
			room--
		}
		out.WriteRune(r)
	}
	return out.String()
}
