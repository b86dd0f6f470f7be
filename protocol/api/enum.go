// Package api is the gRPC interface between operators, the coordinator and node agents. Most of it
// is generated from fermata.proto. The rest converts its values to domain types and back.
package api

import (
	"slices"

	"fermata/protocol/fault"
	"fermata/protocol/fencing"
	"fermata/protocol/outside"
	"fermata/protocol/round"
)

// These tables give the value on the wire for each value of a domain type.
var (
	cuts  = []Cut{round.CutColoured: Cut_CUT_COLOURED, round.CutBarrier: Cut_CUT_BARRIER}
	modes = []CaptureMode{
		round.ModeAuto: CaptureMode_CAPTURE_MODE_AUTO,
		round.ModeLive: CaptureMode_CAPTURE_MODE_LIVE,
		round.ModeStop: CaptureMode_CAPTURE_MODE_STOP,
	}
	policies = []Outside{
		outside.Drop:  Outside_OUTSIDE_DROP,
		outside.Allow: Outside_OUTSIDE_ALLOW,
		outside.Hold:  Outside_OUTSIDE_HOLD_UNTIL_DURABLE,

		outside.HoldReplicated: Outside_OUTSIDE_HOLD_UNTIL_REPLICATED,
	}
	fencings = []Fencing{
		fencing.Off:     Fencing_FENCING_OFF,
		fencing.Isolate: Fencing_FENCING_ISOLATE,
		fencing.End:     Fencing_FENCING_END,
	}
)

// CutOf returns the value on the wire for one of the kinds of cut.
func CutOf(c round.Cut) Cut { return cuts[c] }

// CaptureModeOf returns the value on the wire for one of the capture modes.
func CaptureModeOf(m round.Mode) CaptureMode { return modes[m] }

// OutsideOf returns the value on the wire for one of the policies.
func OutsideOf(p outside.Policy) Outside { return policies[p] }

// FencingOf returns the value on the wire for one of the policies.
func FencingOf(p fencing.Policy) Fencing { return fencings[p] }

// Domain is the inverse of FencingOf. An unknown value is an error of class invalid.
func (x Fencing) Domain() (fencing.Policy, error) {
	return domain[fencing.Policy]("fencing policy", fencings, x)
}

// Domain is the inverse of CutOf. An unknown value is an error of class invalid.
func (x Cut) Domain() (round.Cut, error) { return domain[round.Cut]("cut", cuts, x) }

// Domain is the inverse of CaptureModeOf. An unknown value is an error of class invalid.
func (x CaptureMode) Domain() (round.Mode, error) {
	return domain[round.Mode]("capture mode", modes, x)
}

// Domain is the inverse of OutsideOf. An unknown or unspecified value is an error of class invalid.
func (x Outside) Domain() (outside.Policy, error) {
	return domain[outside.Policy]("uplink policy", policies, x)
}

func domain[D ~uint8, W ~int32](what string, table []W, value W) (D, error) {
	i := slices.Index(table, value)
	if i < 0 {
		return 0, fault.New(fault.Invalid, "%s %d is unknown to this version of Fermata", what, value)
	}
	return D(i), nil
}
