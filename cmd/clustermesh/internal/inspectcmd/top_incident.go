package inspectcmd

import (
	"slices"
	"strings"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"
	"causeway/observe/overview"
	"causeway/observe/overview/incident"
)

// meshIncident is what the queried agents report together.
type meshIncident struct {
	causes []reportedCause
	// services are down or have failed over, for the clients of some cluster.
	services     []api.Event
	moreServices int
	next         []string
}

// reportedCause is a cause, and the clusters that report it.
type reportedCause struct {
	incident.Cause
	by []string
}

// incidentOf merges the causes that have the same title.
func incidentOf(views []overview.View) (in meshIncident) {
	for _, v := range views {
		if v.Status == nil {
			continue
		}
		reported := incident.Of(v.Status)
		in.services = append(in.services, reported.Services...)
		in.moreServices += reported.MoreServices
		if next := reported.Next(); len(in.next) == 0 && len(next) > 0 {
			in.next = slices.Concat(next, v.Flags)
		}

		for _, cause := range reported.Causes {
			i := slices.IndexFunc(in.causes, func(c reportedCause) bool { return c.Title == cause.Title })
			if i < 0 {
				in.causes = append(in.causes, reportedCause{cause, []string{v.Status.Cluster}})
			} else {
				in.causes[i].by = append(in.causes[i].by, v.Status.Cluster)
				in.causes[i].ReportedBy = in.causes[i].ReportedBy.And(cause.ReportedBy)
			}
		}
	}

	for _, v := range views {
		// The context of a cluster that is known to be lost adds nothing, if it has its name.
		explained := slices.ContainsFunc(in.causes, func(c reportedCause) bool {
			return c.LostCluster != "" && c.LostCluster == v.From
		})
		if v.Err != nil && !explained {
			in.causes = append(in.causes, reportedCause{incident.Cause{Title: v.Err.Error()}, []string{v.From}})
		}
	}

	slices.SortStableFunc(in.causes, func(a, b reportedCause) int {
		return render.BoolToInt(a.Degraded) - render.BoolToInt(b.Degraded)
	})
	return in
}

// draw prints the causes, the Services and the next command. With a height, it keeps to a
// part of the screen.
func (in meshIncident) draw(p *render.Printer, width, height int) {
	if len(in.causes)+len(in.services) == 0 {
		return
	}
	causes := len(in.causes)
	services := min(len(in.services), shownServices)
	if height > 0 {
		causes = min(causes, max(1, height/8))
		services = min(services, max(1, height/12))
	}

	for _, c := range in.causes[:causes] {
		text := causeTitle(p, c.Cause)
		if !c.ReportedBy.All {
			text += c.ReportedBy.Suffix()
		}
		if !c.Titled() {
			text = strings.Join(c.by, ", ") + ": " + text
		}
		p.Printf("%s\n", wrap(render.Printable(text), width, *p, render.Red))
	}
	if more := len(in.causes) - causes; more > 0 {
		p.Printf("  ! and %d more, possibly related: see clustermesh status\n", more)
	}

	for _, e := range in.services[:services] {
		p.Printf("%s\n", wrap(render.Printable(e.Cluster+": "+serviceLine(p, e)), width, *p, eventColor(e)))
	}
	if more := len(in.services) + in.moreServices - services; more > 0 {
		p.Printf("  ! and %d more are down or have failed over: see clustermesh events\n", more)
	}

	if len(in.next) > 0 {
		p.Printf("  Next: %s\n", render.Printable("clustermesh "+strings.Join(in.next, " ")))
	}
	p.Printf("\n")
}
