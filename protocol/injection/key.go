package injection

import (
	"strings"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// Key is a flag of "fermata inject", and a key of a fault in a campaign file.
type Key struct {
	Name   string
	Help   string // a word in back quotes names the value
	Switch bool   // as a flag, it needs no value

	field
}

// Keys returns all keys, in the order of the manual.
func Keys() []Key { return keysOf(&api.Fault{}) }

func keysOf(f *api.Fault) []Key {
	key := func(name string, of field, help string) Key { return Key{Name: name, Help: help, field: of} }
	flag := func(name string, p *bool, help string) Key {
		return Key{Name: name, Help: help, Switch: true, field: boolean(p)}
	}
	return []Key{
		key("guests", names(&f.Guests), "`guests` to strike; on the wire, one end"),
		key("to", names(&f.To), "`guests` at the other end of the wire"),
		flag("one-way", &f.OneWay, "only frames from --guests to --to"),
		key("shape", word(&f.Shape), "`shape`: isolate, halves, bridge or ring"),
		key("network", name(&f.Network), "only this `network`"),
		key("protocol", word(&f.Protocol), "only this `protocol`: tcp, udp, icmp or arp"),
		key("port", number(&f.Port), "only frames from or to this `port`"),
		key("probability", share(&f.Probability), "`share` of frames or requests, such as 10%"),
		key("count", number(&f.Count), "at most `N` frames a link, requests or bits"),
		key("skip", zeroOr(number(&f.Skip)), "first let `N` frames a link, or requests, pass"),
		key("delay", duration(&f.DelayUs, time.Microsecond), "`time` for which a frame waits"),
		key("jitter", zeroOr(duration(&f.JitterUs, time.Microsecond)), "longest `time` that is added to the delay"),
		key("rate", rate(&f.BytesPerSecond), "`bytes` a second, such as 2MiB"),
		key("speed", share(&f.Speed), "`share` of the time in which a slow guest runs"),
		key("step", step(&f.StepMs), "`time` to add to the clock, such as -90s"),
		key("memory", memory(&f.Memory), "physical `range`, such as 0x100000+16MiB"),
		key("after", zeroOr(duration(&f.AfterMs, time.Millisecond)), "`time` until the power fails"),
		flag("torn", &f.Torn, "keep some sectors of the unflushed writes"),
		key("tear", word(&f.Tear), "`what` survives: prefix, writes, sectors or any"),
		flag("keep-writes", &f.KeepWrites, "keep the unflushed writes for lose-writes"),
		key("writes", of(&f.Writes, tidyWrites, same), "`numbers` of writes, such as 2,5-9; or none"),
		key("disk", name(&f.Disk), "only this `disk`"),
		key("io", word(&f.Io), "only these `requests`: read, write or flush"),
		key("iops", number(&f.Iops), "allow `N` requests a second"),
		key("for", duration(&f.ForMs, time.Millisecond), "`time` after which the fault is undone"),
		key("seed", seed(&f.Seed), "`number` that decides all random choices"),
	}
}

// Set gives f the value of a key, as people type it. It takes underscores in the key for dashes, and "kind" as a key.
// Check finds keys that do not fit the kind.
func Set(f *api.Fault, key, value string) error {
	key, value = strings.ReplaceAll(strings.ToLower(key), "_", "-"), strings.TrimSpace(value)
	if key == "kind" {
		f.Kind = strings.NewReplacer("_", "-", " ", "-").Replace(strings.ToLower(value))
		_, err := KindOf(f.GetKind())
		return err
	}
	var known []string
	for _, k := range keysOf(f) {
		if known = append(known, k.Name); k.Name != key {
			continue
		}
		if value == "" {
			return fault.New(fault.Invalid, "%s has no value", key)
		}
		if err := k.set(value); err != nil {
			return fault.Wrap(fault.Invalid, err, "%s", key)
		}
		return nil
	}
	return fault.WithHint(fault.New(fault.Invalid, "a fault has no key %q", key), text.DidYouMean(key, known))
}

// Get returns the value of a key in a form that Set takes, or "" if f does not have it.
func Get(f *api.Fault, key string) string {
	for _, k := range keysOf(f) {
		if k.Name == key {
			return k.get()
		}
	}
	return ""
}

// Args returns the arguments with which "fermata inject CLUSTER" injects f.
func Args(f *api.Fault) []string {
	args := []string{f.GetKind()}
	for _, k := range keysOf(f) {
		switch value := k.get(); {
		case value == "":
		case k.Switch:
			args = append(args, "--"+k.Name)
		default:
			args = append(args, "--"+k.Name, value)
		}
	}
	return args
}

// Text returns Args as a line for a shell.
func Text(f *api.Fault) string { return text.Command(Args(f)...) }
