package testbed

import (
	"testing"
	"time"
)

func TestScaleOptions(t *testing.T) {
	good := ScaleOptions{Services: 3, Endpoints: 12, Largest: 10, Alone: 1, Row: 1, Rate: 1}
	if err := good.validate(); err != nil {
		t.Error(err)
	}
	for _, bad := range []func(*ScaleOptions){
		func(o *ScaleOptions) { o.Services = 0 }, func(o *ScaleOptions) { o.Largest = 0 }, func(o *ScaleOptions) { o.Largest = maxLargest + 1 },
		func(o *ScaleOptions) { o.Endpoints = 11 }, func(o *ScaleOptions) { o.Services = 1 }, func(o *ScaleOptions) { o.Alone = -1 }, func(o *ScaleOptions) { o.Rate = 0 },
		func(o *ScaleOptions) { o.Peers = 4 }, func(o *ScaleOptions) {
			o.Peers = 1
			o.Endpoints = maxPeerEndpoints + 1
		},
	} {
		o := good
		bad(&o)
		if o.validate() == nil {
			t.Errorf("%+v is accepted", o)
		}
	}
}

func TestCostOfUsage(t *testing.T) {
	ms := func(all ...int) (list []usage) {
		for _, n := range all {
			list = append(list, usage{cpu: time.Duration(n) * time.Millisecond})
		}
		return list
	}
	if got := mean(ms(1, 2, 6), usage.ms); got != 3 {
		t.Errorf("mean %v, want 3", got)
	}
	if odd, even := median(ms(9, 1, 2), usage.ms), median(ms(9, 1, 2, 4), usage.ms); odd != 2 || even != 3 {
		t.Errorf("medians %v and %v, want 2 and 3", odd, even)
	}
}
