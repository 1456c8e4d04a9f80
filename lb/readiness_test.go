package lb

import (
	"fmt"
	"strings"
	"testing"
)

func TestInvalidMinReady(t *testing.T) {
	for _, value := range []string{"", "%", "0", "0%", "101%", "-1", "0.7", "70 %", "100001"} {
		_, err := ParseAnnotations(map[string]string{AnnotationMinReady: value})
		if err == nil || !strings.Contains(err.Error(), "1% to 100%") {
			t.Errorf("%q: %v", value, err)
		}
	}
}

func TestWhereUnreadyPodsCount(t *testing.T) {
	for _, c := range []struct {
		annotations []string
		l4, l7      bool
	}{
		{nil, false, false},
		{[]string{AnnotationAffinity, "nearest"}, false, true},
		{[]string{AnnotationFailover, "east"}, false, false},
		{[]string{AnnotationClusters, "east=1,west=1"}, false, false},
		{[]string{AnnotationAffinity, "nearest", AnnotationMinReady, "70%"}, true, true},
		{[]string{AnnotationFailover, "east", AnnotationMinReady, "3"}, true, true},
	} {
		east := declared(1, withAnnotations(append(c.annotations, AnnotationL7, "enabled")...))
		east.Unready = 4
		r := Resolve(inEast(east, declared(2)), nil)
		if l4, l7 := r.Counted != nil, fmt.Sprint(r.Routes[0].Readiness) == "[{east 4 0}]"; l4 != c.l4 || l7 != c.l7 {
			t.Errorf("%v: at L4 %t, at L7 %t", c.annotations, l4, l7)
		}
	}
}
