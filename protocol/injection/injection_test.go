package injection_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/injection"
)

// parse reads "kind key=value;key=value", and checks the fault.
func parse(line string) (*api.Fault, error) {
	kind, pairs, _ := strings.Cut(line, " ")
	f := &api.Fault{}
	for pair := range strings.SplitSeq(strings.TrimSuffix("kind="+kind+";"+pairs, ";"), ";") {
		key, value, _ := strings.Cut(pair, "=")
		if err := injection.Set(f, key, value); err != nil {
			return nil, err
		}
	}
	return f, injection.Check(f)
}

func TestSet_ReadsWhatPeopleType(t *testing.T) {
	used := map[string]bool{}
	for line, want := range map[string]string{
		"Partition shape=Halves;one_way=yes;for=1 min":    "partition --one-way --shape halves --for 1m0s",
		"drop guests=g[1-2];to=g3, g4;for=1s;skip=0":      "drop --guests g1,g2 --to g3,g4 --for 1s",
		"drop probability=10 %;count=3;skip=2;for=1s":     "drop --probability 0.1 --count 3 --skip 2 --for 1s",
		"hold network=lan;protocol=TCP;port=80;for=1s":    "hold --network lan --protocol tcp --port 80 --for 1s",
		"delay delay=500us;jitter=2ms;for=1s;seed=7":      "delay --delay 500us --jitter 2ms --for 1s --seed 7",
		"bandwidth rate=2 MiB/s;for=1s":                   "bandwidth --rate 2MiB --for 1s",
		"slow guests=a;speed=0,25;for=1s":                 "slow --guests a --speed 0.25 --for 1s",
		"clock guests=a;step=-90s":                        "clock --guests a --step -1m30s",
		"flip guests=a;memory=1MiB + 0x1000":              "flip --guests a --memory 0x100000+4KiB",
		"power_cut guests=a;after=1s;torn=on;for=2s":      "power-cut --guests a --after 1s --torn --for 2s",
		"power-cut guests=a;tear=Any;for=2s":              "power-cut --guests a --tear any --for 2s",
		"power-cut guests=a;keep_writes=yes;for=2s":       "power-cut --guests a --keep-writes --for 2s",
		"lose-writes guests=a;writes=7, 2–4,3,5":          "lose-writes --guests a --writes 2-5,7",
		"disk-slow guests=a;disk=d;io=read;iops=9;for=1s": "disk-slow --guests a --disk d --io read --iops 9 --for 1s",
	} {
		f, err := parse(line)
		if err != nil {
			t.Errorf("%s: %v", line, err)
			continue
		}
		if got := strings.Join(injection.Args(f), " "); got != want {
			t.Errorf("%s:\n got %s\nwant %s", line, got, want)
		}
		again := &api.Fault{Kind: f.GetKind()}
		for _, k := range injection.Keys() {
			if value := injection.Get(f, k.Name); value != "" {
				used[k.Name] = true
				if err := injection.Set(again, k.Name, value); err != nil {
					t.Error(err)
				}
			}
		}
		if !proto.Equal(f, again) {
			t.Errorf("%s: written and read again, it is %v", line, again)
		}
	}
	if fields := new(api.Fault).ProtoReflect().Descriptor().Fields().Len(); len(used) != fields-1 {
		t.Errorf("%d keys were tried, but a fault has %d fields besides its kind", len(used), fields-1)
	}
}

func TestCheck_NamesTheMistake(t *testing.T) {
	for line, want := range map[string]string{
		"partiton for=1s":                                   "partition",
		"drop":                                              `needs "for"`,
		"drop for=25h":                                      "24h",
		"drop for=1s;probabilty=1":                          "probability",
		"drop for=1s;probability=0":                         "is zero",
		"drop for=1s;probability=10":                        "no share",
		"drop for=1s;probability=NaN":                       "no share",
		"drop for=1s;count=-1":                              "out of range",
		"drop for=1s;port=65536":                            "65535",
		"drop for=1s;port=1;protocol=icmp":                  "no ports",
		"drop for=1s;guests=":                               "no value",
		"drop for=1s;guests=a,b,a":                          "twice",
		"kill for=1s":                                       `needs "guests"`,
		"reset guests=a;for=1s":                             `does not take "for"`,
		"power-cut guests=a;for=1s;after=1s":                "shorter",
		"slow guests=a;for=1s;speed=1":                      "99%",
		"flip guests=a;memory=4096":                         "no range",
		"flip guests=a;count=5000":                          "4096",
		"disk-slow guests=a;for=1s":                         "iops",
		"disk-error guests=a;for=1s;count=9;probability=1%": "at most 500",
		"disk-error guests=a;for=1s;skip=1;io=flush":        "not only some",
		"power-cut guests=a;for=1s;tear=half":               "prefix",
		"lose-writes guests=a;writes=0-3":                   "from 1",
		"partition for=1s":                                  "shape",
		"partition for=1s;shape=ring;to=a":                  "exclude",
	} {
		_, err := parse(line)
		if fault.ClassOf(err) != fault.Invalid || !strings.Contains(fmt.Sprint(err, fault.HintOf(err)), want) {
			t.Errorf("%s: error %v, want %q", line, err, want)
		}
	}
}

func links(t *testing.T, line string, guests []string) (cut []string, err error) {
	t.Helper()
	f, err := parse("partition for=1s;" + line)
	if err != nil {
		t.Fatal(err)
	}
	all, err := injection.Links(f, guests)
	for _, l := range all {
		cut = append(cut, l.GetFrom()+l.GetTo())
	}
	slices.Sort(cut)
	return cut, err
}

func TestLinks_HaveTheShape(t *testing.T) {
	for line, want := range map[string]string{
		"guests=a":                  "ab ac ad ba ca da",
		"guests=a,b;one-way=true":   "ac ad bc bd",
		"guests=a;to=a,c":           "ac ca",
		"guests=a,b,c;shape=halves": "ab ac ba ca",
		"guests=a,b,c;shape=bridge": "ac ca",
		"guests=a,b,c,d;shape=ring": "ac bd ca db",
		"guests=a,b,c;shape=ring":   "",
		"guests=a,b,c,d":            "",
	} {
		cut, err := links(t, line, []string{"a", "b", "c", "d"})
		if got := strings.Join(cut, " "); got != want || (err != nil) != (want == "") {
			t.Errorf("%s: %q, %v; want %q", line, got, err, want)
		}
	}
}

func TestLinks_InARingEachGuestHasAMajorityOfItsOwn(t *testing.T) {
	for n := 4; n <= 12; n++ {
		guests := strings.Split("abcdefghijkl"[:n], "")
		cut, err := links(t, "shape=ring;seed=3", guests)
		if err != nil {
			t.Fatal(err)
		}
		seen := map[string]bool{}
		for _, g := range guests {
			reached := slices.DeleteFunc(slices.Clone(guests), func(o string) bool { return slices.Contains(cut, g+o) })
			key := strings.Join(reached, "")
			if len(reached) <= n/2 || len(reached) == n || seen[key] {
				t.Errorf("of %d guests, %s reaches %s", n, g, key)
			}
			seen[key] = true
		}
	}
}

func TestLinks_FollowTheSeed(t *testing.T) {
	seen := map[string]bool{}
	for seed := 1; seed <= 40; seed++ {
		line := fmt.Sprint("shape=isolate;seed=", seed)
		first, _ := links(t, line, []string{"a", "b", "c"})
		second, _ := links(t, line, []string{"c", "a", "b"})
		if len(first) != 4 || !slices.Equal(first, second) {
			t.Fatalf("seed %d: %v, then %v", seed, first, second)
		}
		seen[strings.Join(first, " ")] = true
	}
	if len(seen) != 3 {
		t.Errorf("the seeds have isolated %d of 3 guests", len(seen))
	}
}

func TestLinks_AreLimited(t *testing.T) {
	var guests []string
	for i := range 258 {
		guests = append(guests, fmt.Sprint("g", i))
	}
	if cut, err := links(t, "shape=halves", guests[:256]); err != nil || len(cut) != injection.MaxLinks {
		t.Errorf("%d links, %v", len(cut), err)
	}
	if _, err := links(t, "shape=halves", guests); fault.ClassOf(err) != fault.Invalid {
		t.Errorf("too many links: error %v", err)
	}
}
