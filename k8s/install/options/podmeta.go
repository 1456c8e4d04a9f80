package options

import (
	"fmt"
	"regexp"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	apivalidation "k8s.io/apimachinery/pkg/api/validation"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"causeway/internal/helmvalues"
	"causeway/internal/installopt"
)

func (w *Workload) checkPodMeta(component string) error {
	if name := w.PriorityClassName; name != "" {
		if problems := validation.IsDNS1123Subdomain(name); len(problems) > 0 {
			return fmt.Errorf("%s %q: %s", helmvalues.Name(component+"-priority-class"), name, problems[0])
		}
	}
	if problems := apivalidation.ValidateAnnotations(w.PodAnnotations, field.NewPath("")); len(problems) > 0 {
		return fmt.Errorf("%s: %s", helmvalues.Name(component+"-pod-annotations"), problems[0].ErrorBody())
	}
	return checkLabels(component+"-pod-labels", w.PodLabels)
}

// UpdateStrategy is the part of a DaemonSet's strategy that agents support. They
// cannot surge, because a node runs only one.
type UpdateStrategy struct {
	// Type is RollingUpdate or OnDelete. Empty means RollingUpdate.
	Type          appsv1.DaemonSetUpdateStrategyType `json:"type,omitempty"`
	RollingUpdate RollingUpdate                      `json:"rollingUpdate,omitzero"`
}

// RollingUpdate configures the replacement of agents.
type RollingUpdate struct {
	// MaxUnavailable is a number of nodes or a percentage. nil means 10%.
	MaxUnavailable *intstr.IntOrString `json:"maxUnavailable,omitempty"`
}

const defaultMaxUnavailable = "10%"

// ParseUpdateStrategy parses OnDelete, a number or a percentage. An empty text is
// the default. [Options.Check] validates the result.
func ParseUpdateStrategy(text string) (s UpdateStrategy) {
	if strings.EqualFold(text, string(appsv1.OnDeleteDaemonSetStrategyType)) {
		s.Type = appsv1.OnDeleteDaemonSetStrategyType
	} else if text != "" && text != defaultMaxUnavailable {
		s.RollingUpdate.MaxUnavailable = new(intstr.Parse(text))
	}
	return s
}

func (s UpdateStrategy) check() error {
	if n := s.RollingUpdate.MaxUnavailable; n != nil && ((n.Type == intstr.Int && n.IntVal < 1) ||
		(n.Type == intstr.String && !regexp.MustCompile("^"+installopt.PercentPattern+"$").MatchString(n.StrVal))) {
		return fmt.Errorf("%s: want OnDelete, a positive number, or a percentage such as 25%%",
			helmvalues.Name("agent-update-strategy"))
	}
	return nil
}
