package search_test

import (
	"errors"
	"math/bits"
	"slices"
	"strings"
	"testing"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/search"
)

func none(int) []int { return nil }

func halved(n int) []int {
	if n <= 1 {
		return nil
	}
	return []int{n / 2, n - 1}
}

func upTo(n int) (all []int) {
	for i := range n {
		all = append(all, i)
	}
	return all
}

func TestShrink_KeepsExactlyWhatIsNeeded(t *testing.T) {
	const n = 9
	for mask := range uint(1 << n) {
		needed := slices.DeleteFunc(upTo(n), func(i int) bool { return mask>>i&1 == 0 })
		got, err := search.Shrink(upTo(n), none, func(s []int) (bool, error) {
			return !slices.ContainsFunc(needed, func(i int) bool { return !slices.Contains(s, i) }), nil
		})
		if err != nil || !slices.Equal(got, needed) {
			t.Fatalf("%v, %v; want %v", got, err, needed)
		}
	}
}

func TestShrink_FindsOneAmongManyInFewTests(t *testing.T) {
	for needed := range 64 {
		tests := 0
		got, _ := search.Shrink(upTo(64), none, func(s []int) (bool, error) {
			tests++
			return slices.Contains(s, needed), nil
		})
		if !slices.Equal(got, []int{needed}) || tests > 14 {
			t.Errorf("%v after %d tests, want %d after at most 14", got, tests, needed)
		}
	}
}

// With the large element, the others are needed to make up for it. They can go only after it has become smaller.
func TestShrink_RemovesAgainAfterSimplifying(t *testing.T) {
	got, err := search.Shrink([]int{100, 1}, halved, func(s []int) (bool, error) {
		return len(s) > 0 && s[0] >= 7 && (s[0] < 50 || len(s) == 2), nil
	})
	if err != nil || !slices.Equal(got, []int{7}) {
		t.Errorf("%v, %v; want [7]", got, err)
	}
}

func TestShrink_SimplifiesAnElementAgainAfterAnother(t *testing.T) {
	got, _ := search.Shrink([]int{40, 30}, halved, func(s []int) (bool, error) { return len(s) == 2 && s[0] > s[1], nil })
	if !slices.Equal(got, []int{2, 1}) {
		t.Errorf("%v, want [2 1]", got)
	}
}

func TestShrink_ReturnsTheBestSoFarWithAnError(t *testing.T) {
	stop, tests := errors.New("stop"), 0
	got, err := search.Shrink(upTo(8), halved, func(s []int) (bool, error) {
		if tests++; tests > 2 {
			return true, stop
		}
		return slices.Contains(s, 7), nil
	})
	if !errors.Is(err, stop) || tests != 3 || !slices.Equal(got, []int{4, 5, 6, 7}) {
		t.Errorf("%v, %v after %d tests", got, err, tests)
	}
}

// Every series of up to 8 states: passes, then failures, with any of them inconclusive.
func TestBisect_FindsTheNarrowestInterval(t *testing.T) {
	verdicts := map[byte]outcome.Verdict{'p': outcome.Pass, 'F': outcome.Fail, '?': outcome.Inconclusive}
	for n := range 9 {
		for passes := range n + 1 {
			for mask := range uint(1 << n) {
				series := []byte(strings.Repeat("p", passes) + strings.Repeat("F", n-passes))
				for i := range series {
					if mask>>i&1 == 1 {
						series[i] = '?'
					}
				}
				var asked []int
				good, bad, err := search.Bisect(n, func(i int) (outcome.Verdict, error) {
					if slices.Contains(asked, i) {
						t.Fatalf("%s: state %d is judged twice", series, i)
					}
					asked = append(asked, i)
					return verdicts[series[i]], nil
				})
				if err != nil || good != strings.LastIndexByte(string(series), 'p') || bad != slices.Index(series, 'F') {
					t.Fatalf("%s: %d to %d, %v", series, good, bad, err)
				}
				if most := 1 + bits.Len(uint(n)) + bits.OnesCount(mask); len(asked) > most {
					t.Fatalf("%s: %d states judged, want at most %d", series, len(asked), most)
				}
			}
		}
	}
}

func TestBisect_EndsAtAnError(t *testing.T) {
	stop := errors.New("stop")
	if _, _, err := search.Bisect(3, func(int) (outcome.Verdict, error) { return "", stop }); !errors.Is(err, stop) {
		t.Errorf("error %v", err)
	}
}
