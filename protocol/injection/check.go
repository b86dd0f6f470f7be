package injection

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// Check returns an error of class invalid if no cluster could take f. It does not look at the names in f.
func Check(f *api.Fault) error {
	kind, err := KindOf(f.GetKind())
	if err != nil {
		return err
	}
	// A field of a later version would be ignored, and another fault would be injected than the caller thinks.
	if len(f.ProtoReflect().GetUnknown()) > 0 {
		return fault.New(fault.Invalid, "the fault has a key that this version of Fermata does not know")
	}
	for _, k := range keysOf(f) {
		switch has := k.get() != ""; {
		case has && !kind.Has(k.Name):
			return fault.WithHint(fault.New(fault.Invalid, "%s does not take %q", kind.Name, k.Name),
				"it takes "+strings.Join(slices.Concat(kind.Needs, kind.Takes, []string{"seed"}), ", "))
		case !has && slices.Contains(kind.Needs, k.Name):
			return fault.New(fault.Invalid, "%s needs %q", kind.Name, k.Name)
		}
	}
	if problem := problemOf(f); problem != "" {
		return fault.New(fault.Invalid, "%s: %s", kind.Name, problem)
	}
	return nil
}

// problemOf finds values that are out of range, or that contradict each other.
func problemOf(f *api.Fault) string {
	longest, protocol := uint64(MaxTime.Microseconds()), f.GetProtocol()
	switch {
	case f.GetForMs() > longest/1000 || f.GetDelayUs() > longest || f.GetJitterUs() > longest:
		return "no time may be longer than 24h"
	case f.GetAfterMs() > 0 && f.GetAfterMs() >= f.GetForMs():
		return `"after" is part of "for", so it must be shorter`
	case !slices.Contains([]string{"", Isolate, Halves, Bridge, Ring}, f.GetShape()):
		return "the shape must be isolate, halves, bridge or ring"
	case !slices.Contains([]string{"", "tcp", "udp", "icmp", "arp"}, protocol):
		return "the protocol must be tcp, udp, icmp or arp"
	case !slices.Contains([]string{"", "read", "write", "flush"}, f.GetIo()):
		return `"io" must be read, write or flush`
	case f.GetPort() > math.MaxUint16:
		return "the port must be at most 65535"
	case f.GetPort() != 0 && (protocol == "icmp" || protocol == "arp"):
		return protocol + " has no ports"
	case !(f.GetProbability() >= 0 && f.GetProbability() <= 1):
		return "the probability must be between 0 and 1"
	case f.GetKind() == Slow && !(f.GetSpeed() >= 0.01 && f.GetSpeed() <= 0.99):
		return "the speed must be between 1% and 99%"
	case f.GetKind() == Flip && f.GetCount() > MaxBits:
		return "at most " + decimal[uint64](MaxBits) + " bits can be flipped"
	case f.GetMemory() != nil && f.GetMemory().GetStart()+f.GetMemory().GetBytes() <= f.GetMemory().GetStart():
		return "the range of memory is empty or too large"
	case !slices.Contains([]string{"", TearPrefix, TearWrites, TearSectors, TearAny}, f.GetTear()):
		return `"tear" must be prefix, writes, sectors or any`
	case f.GetTorn() && f.GetTear() != "":
		return `"torn" and "tear" exclude each other`
	case f.GetKind() == DiskError && problemOfSample(f) != "":
		return problemOfSample(f)
	case f.GetKind() == DiskSlow && f.GetBytesPerSecond() == 0 && f.GetIops() == 0:
		return `it needs "rate" or "iops"`
	case len(f.GetTo()) > 0 && f.GetShape() != "":
		return `"shape" and "to" exclude each other`
	case f.GetKind() == Partition && len(f.GetGuests()) == 0 && f.GetShape() == "":
		return `it needs "guests" or "shape"`
	case f.GetOneWay() && (f.GetShape() == Bridge || f.GetShape() == Ring):
		return "the shape " + f.GetShape() + " has no direction"
	}
	if f.GetWrites() != "" {
		if _, err := ParseWrites(f.GetWrites()); err != nil {
			return err.Error()
		}
	}
	for _, list := range [][]string{f.GetGuests(), f.GetTo()} {
		sorted := slices.Sorted(slices.Values(list))
		for i := 1; i < len(sorted); i++ {
			if sorted[i] == sorted[i-1] {
				return "guest " + text.Shown(text.Clip(sorted[i], 64)) + " is named twice"
			}
		}
	}
	return ""
}

// problemOfSample checks the keys with which a disk-error strikes only some requests.
func problemOfSample(f *api.Fault) string {
	switch requests := float64(max(f.GetCount(), 1)) / cmp.Or(f.GetProbability(), 1); {
	case f.GetIo() == "flush" && (f.GetSkip() > 0 || requests > 1 || f.GetCount() > 0):
		return "QEMU can fail all flushes, but not only some"
	case float64(f.GetSkip())+math.Round(requests) > MaxRequests:
		return `"skip" + "count" / "probability" must be at most ` + decimal[uint64](MaxRequests) +
			", because QEMU needs a rule for each request; strike sooner, or begin the fault later"
	}
	return ""
}
