package spec_test

import (
	"fmt"
	"strings"
	"testing"

	"fermata/coordinator/spec"
)

// guestWith returns a specification whose only guest has these further keys.
func guestWith(keys string) []byte {
	return []byte("{name: c, guests: [{name: a, memory: 64MiB, kernel: /k, " + keys + "}]}")
}

func TestDecode_CPUFlags(t *testing.T) {
	for written, want := range map[string]string{
		"Host":                                 "host",
		"EPYC-Genoa, +invtsc, AVX2, pku=off":   "EPYC-Genoa,+invtsc,+avx2,-pku",
		"qemu64,+sse4_2,sha_ni=on":             "qemu64,+sse4.2,+sha-ni",
		"host,phys-bits=46,-host-phys-bits":    "host,phys-bits=46,-host-phys-bits",
		"host,tsc-frequency=2.5GHz":            "needs a number from",
		"host,+avx,avx=off":                    "both on and off",
		"host,":                                "is not a flag",
		"host,model-id=x":                      "is not a flag",
		"max":                                  "write host",
		"host" + strings.Repeat(",+avx", 1000): "at most 4095",
	} {
		s, err := spec.Decode("c", guestWith(`cpu: "`+written+`"`))
		if err == nil && s.Guests[0].CPU != want || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("cpu %.40s: %+v, %v, want %q", written, s, err, want)
		}
	}
}

func TestDecode_MachinesOfDistributions(t *testing.T) {
	for _, machine := range []string{"pc-q35-rhel9.6.0", "pc-i440fx-rhel7.6.0", "pc-q35-noble", "pc-q35-jammy-hpb"} {
		if _, err := spec.Decode("c", guestWith("machine: "+machine)); err != nil {
			t.Error(err)
		}
	}
}

func TestOpenValuesStayOpenUntilTheyAreSettled(t *testing.T) {
	_, canonical, err := spec.Sent(guestWith("vcpus: 1"))
	if err == nil {
		canonical, err = spec.WithSchedule(canonical, spec.Schedule{})
	}
	if err != nil || strings.Contains(string(canonical), "machine:") || strings.Contains(string(canonical), " cpu:") {
		t.Errorf("canonical form %s, %v, want no machine and no cpu", canonical, err)
	}
}

// The next attempt of a job sends the same file again, and it is compared with what the first attempt has recorded.
func TestSameMachines_FileAndItsExpansion(t *testing.T) {
	const recorded = `machine: pc-q35-rhel9.6.0, cpu: "EPYC-v4,+clwb", cpu_requested: host`
	then := decode(t, string(guestWith(recorded)))
	for keys, same := range map[string]bool{
		"vcpus: 1": true, "cpu: host": true, recorded: true, "cpu: EPYC-v4": false, "machine: pc-q35-7.2": false,
	} {
		now, _, err := spec.Sent(guestWith(keys))
		if err != nil {
			t.Fatal(err)
		}
		if err := spec.SameMachines(now, then); (err == nil) != same {
			t.Errorf("%s: %v, want the same machines: %t", keys, err, same)
		}
		if now.KeepMachines(then); (fmt.Sprint(now.Guests) == fmt.Sprint(then.Guests)) != same {
			t.Errorf("%s became %+v, want the recorded machine: %t", keys, now.Guests, same)
		}
	}
}
