package injection

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/typed"
)

// maxGuests bounds a list of guests.
const maxGuests = 1 << 16

// field reads and writes one field of a fault. get returns "" for the zero value.
type field struct {
	set func(string) error
	get func() string
}

// of returns the field that p points to. Set refuses the zero value, because the API takes it for a missing key: a
// probability of 0 would strike every frame.
func of[T comparable](p *T, parse func(string) (T, error), format func(T) string) field {
	var zero T
	return field{
		set: func(s string) error {
			v, err := parse(s)
			if err == nil && v == zero {
				err = fmt.Errorf("%q %w", s, errZero)
			}
			*p = v
			return err
		},
		get: func() string {
			if *p == zero {
				return ""
			}
			return format(*p)
		},
	}
}

var errZero = errors.New("is zero or too small")

// zeroOr allows the zero value in a field where it means what it says.
func zeroOr(f field) field {
	set := f.set
	f.set = func(s string) error {
		if err := set(s); !errors.Is(err, errZero) {
			return err
		}
		return nil
	}
	return f
}

func same(s string) string { return s }

func name(p *string) field { return of(p, func(s string) (string, error) { return s, nil }, same) }

func word(p *string) field {
	return of(p, func(s string) (string, error) { return strings.ToLower(s), nil }, same)
}

func boolean(p *bool) field { return zeroOr(of(p, typed.Bool, strconv.FormatBool)) }

func names(p *[]string) field {
	return field{
		set: func(s string) (err error) {
			if *p, err = typed.Hosts(s, maxGuests); err == nil && len(*p) == 0 {
				err = fmt.Errorf("%q names no guest", s)
			}
			return err
		},
		get: func() string { return strings.Join(*p, ",") },
	}
}

func decimal[T uint32 | uint64](n T) string { return strconv.FormatUint(uint64(n), 10) }

func number[T uint32 | uint64](p *T) field {
	return of(p, func(s string) (T, error) {
		n, err := typed.Int(s)
		if err == nil && (n < 0 || int64(T(n)) != n) {
			return 0, fmt.Errorf("%q is out of range", s)
		}
		return T(n), err
	}, decimal)
}

func seed(p *uint64) field {
	return of(p, func(s string) (uint64, error) {
		n, err := strconv.ParseUint(s, 10, 64)
		if err != nil {
			return 0, fmt.Errorf("%q is no whole number from 1 to %d", s, uint64(math.MaxUint64))
		}
		return n, nil
	}, decimal)
}

func share(p *float64) field {
	return of(p, func(s string) (float64, error) {
		digits, percent := strings.CutSuffix(s, "%")
		v, err := strconv.ParseFloat(strings.Replace(strings.TrimSpace(digits), ",", ".", 1), 64)
		if percent {
			v /= 100
		}
		if err != nil || !(v >= 0 && v <= 1) {
			return 0, fmt.Errorf("%q is no share; write 0.25 or 25%%", s)
		}
		return v, nil
	}, func(v float64) string { return strconv.FormatFloat(v, 'f', -1, 64) })
}

func span(d time.Duration) string { return strings.Replace(d.String(), "µ", "u", 1) }

func duration(p *uint64, unit time.Duration) field {
	return of(p, func(s string) (uint64, error) {
		d, err := typed.Duration(s)
		if err == nil && d < 0 {
			return 0, fmt.Errorf("%q is negative", s)
		}
		return uint64(d / unit), err
	}, func(n uint64) string { return span(time.Duration(n) * unit) })
}

func step(p *int64) field {
	return of(p, func(s string) (int64, error) {
		size, back := strings.CutPrefix(strings.Replace(s, "−", "-", 1), "-")
		d, err := typed.Duration(strings.TrimPrefix(size, "+"))
		if back {
			d = -d
		}
		return d.Milliseconds(), err
	}, func(ms int64) string { return span(time.Duration(ms) * time.Millisecond) })
}

func rate(p *uint64) field {
	return of(p, func(s string) (uint64, error) {
		n, err := typed.Rate(s, typed.Byte)
		return uint64(max(n, 0)), err
	}, size)
}

// size uses the largest unit that loses nothing.
func size(n uint64) string {
	unit := ""
	for _, next := range []string{"KiB", "MiB", "GiB"} {
		if n == 0 || n%1024 != 0 {
			break
		}
		n, unit = n/1024, next
	}
	return decimal(n) + unit
}

func memory(p **api.MemoryRange) field {
	bytes := func(s string) (int64, error) {
		if s = strings.TrimSpace(s); strings.HasPrefix(strings.ToLower(s), "0x") {
			return strconv.ParseInt(s[2:], 16, 64)
		}
		return typed.Size(s, typed.Byte)
	}
	return of(p, func(s string) (*api.MemoryRange, error) {
		first, second, _ := strings.Cut(s, "+")
		start, err1 := bytes(first)
		n, err2 := bytes(second)
		if err1 != nil || err2 != nil || start < 0 || n <= 0 {
			return nil, fmt.Errorf("%q is no range; write its start and size, as in 0x100000+16MiB", s)
		}
		return &api.MemoryRange{Start: uint64(start), Bytes: uint64(n)}, nil
	}, func(r *api.MemoryRange) string { return fmt.Sprintf("%#x+%s", r.GetStart(), size(r.GetBytes())) })
}
