package metallb

import (
	"cmp"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s/precheck"
)

type block struct {
	CIDR  string `json:"cidr"`
	Start string `json:"start"`
	Stop  string `json:"stop"`
}

type poolSpec struct {
	Blocks []block `json:"blocks"`
	// CIDRs is the former name of Blocks.
	CIDRs           []block   `json:"cidrs"`
	ServiceSelector *selector `json:"serviceSelector"`
	// AllowFirstLastIPs is a boolean if its Yes or No lacks quotes.
	AllowFirstLastIPs any  `json:"allowFirstLastIPs"`
	Disabled          bool `json:"disabled"`
}

type addressRange struct {
	first, last netip.Addr
	// cidr is valid if the range is all of one.
	cidr netip.Prefix
}

func (r addressRange) String() string { return r.first.String() + "-" + r.last.String() }

func (r addressRange) overlaps(o addressRange) bool {
	return r.first.Compare(o.last) <= 0 && o.first.Compare(r.last) <= 0
}

func (b block) parse(withoutEnds bool) (r addressRange, ok bool) {
	if b.CIDR == "" {
		r.first, _ = netip.ParseAddr(b.Start)
		r.last, _ = netip.ParseAddr(cmp.Or(b.Stop, b.Start))
		return r, r.first.IsValid() && r.first.BitLen() == r.last.BitLen() && r.first.Compare(r.last) <= 0
	}
	cidr, err := netip.ParsePrefix(b.CIDR)
	if err != nil {
		return r, false
	}
	last := cidr.Addr().AsSlice()
	for i := cidr.Bits(); i < 8*len(last); i++ {
		last[i/8] |= 0x80 >> (i % 8)
	}
	r.cidr, r.first = cidr.Masked(), cidr.Masked().Addr()
	r.last, _ = netip.AddrFromSlice(last)
	// MetalLB's avoidBuggyIPs is no equivalent: it skips every .0 and .255.
	if withoutEnds && cidr.Bits() < 8*len(last)-1 {
		r = addressRange{first: r.first.Next(), last: r.last.Prev()}
	}
	return r, true
}

func (t *translation) addPool(p decoded[poolSpec]) {
	var addresses []string
	for _, b := range slices.Concat(p.spec.Blocks, p.spec.CIDRs) {
		r, ok := b.parse(p.spec.AllowFirstLastIPs == "No" || p.spec.AllowFirstLastIPs == false)
		switch {
		case !ok:
			t.report(p.ID, "", "%.100q is neither a CIDR nor a range of IPs", cmp.Or(b.CIDR, b.Start+"-"+b.Stop))
		case slices.ContainsFunc(t.ranges, r.overlaps):
			t.report(p.ID, precheck.Closed, "%s overlaps another block, which MetalLB rejects, so it was left out", r)
		case r.cidr.IsValid():
			t.ranges, addresses = append(t.ranges, r), append(addresses, r.cidr.String())
		default:
			t.ranges, addresses = append(t.ranges, r), append(addresses, r.String())
		}
	}
	if addresses == nil {
		return
	}
	spec := fields{"addresses": addresses, "serviceAllocation": t.allocation(p)}
	if p.spec.Disabled {
		spec["autoAssign"] = new(false)
		t.needsMetalLB = true
		t.report(p.ID, precheck.Differs, "disabled becomes autoAssign: false, under which Services can still request its IPs")
	}
	t.emit("v1beta1", "IPAddressPool", p.Name, spec)
}

// allocation moves the requirements for the namespace to MetalLB's own fields.
func (t *translation) allocation(p decoded[poolSpec]) fields {
	if t.selectors(p.ID, p.spec.ServiceSelector) == nil {
		return nil
	}
	rest := p.spec.ServiceSelector.DeepCopy()
	var wanted []metav1.LabelSelectorRequirement
	if name, ok := rest.MatchLabels[namespaceKey]; ok {
		wanted = append(wanted, requirement(corev1.LabelMetadataName, metav1.LabelSelectorOpIn, name))
		delete(rest.MatchLabels, namespaceKey)
	}
	rest.MatchExpressions = slices.DeleteFunc(rest.MatchExpressions, func(r metav1.LabelSelectorRequirement) bool {
		if r.Key == namespaceKey {
			wanted = append(wanted, requirement(corev1.LabelMetadataName, r.Operator, r.Values...))
		}
		return r.Key == namespaceKey
	})
	out := fields{"serviceSelectors": t.serviceSelectors(p.ID, rest)}
	// MetalLB ignores a namespace selector while it matches none, so prefer names.
	if len(wanted) == 1 && wanted[0].Operator == metav1.LabelSelectorOpIn {
		out["namespaces"] = slices.Compact(slices.Sorted(slices.Values(wanted[0].Values)))
	} else {
		out["namespaceSelectors"] = t.selectors(p.ID, &selector{MatchExpressions: wanted})
	}
	return withoutEmpty(out)
}

func requirement(key string, op metav1.LabelSelectorOperator, values ...string) metav1.LabelSelectorRequirement {
	return metav1.LabelSelectorRequirement{Key: key, Operator: op, Values: values}
}

type l2Spec struct {
	NodeSelector    *selector `json:"nodeSelector"`
	ServiceSelector *selector `json:"serviceSelector"`
	Interfaces      []string  `json:"interfaces"`
	LoadBalancerIPs bool      `json:"loadBalancerIPs"`
	ExternalIPs     bool      `json:"externalIPs"`
}

// interfaceName matches the expressions that stand for one interface. Without an
// anchor or a number at its end, a text such as "enp" is a prefix.
var interfaceName = regexp.MustCompile(`^\^?[\w-]+(\\?\.\d*)?[\d$]\$?$`)

func (t *translation) addL2(p decoded[l2Spec]) {
	if p.spec.ExternalIPs {
		t.reportExternalIPs(p.ID, cmp.Or(p.spec.ServiceSelector, &selector{}))
	}
	if !p.spec.LoadBalancerIPs {
		return
	}
	var names []string
	for _, expression := range p.spec.Interfaces {
		t.needsMetalLB = true
		if !interfaceName.MatchString(expression) || strings.HasSuffix(expression, ".$") {
			t.report(p.ID, precheck.Differs, "MetalLB takes names instead of the expression %.40q, and announces on "+
				"all interfaces until you list them in the L2Advertisement", expression)
			names = nil
			break
		}
		names = append(names, strings.NewReplacer("^", "", "$", "", `\`, "").Replace(expression))
	}
	t.announced = true
	t.emit("v1beta1", "L2Advertisement", p.Name, fields{
		"interfaces": names, "nodeSelectors": t.selectors(p.ID, p.spec.NodeSelector),
		"serviceSelectors": t.serviceSelectors(p.ID, p.spec.ServiceSelector),
	})
}
