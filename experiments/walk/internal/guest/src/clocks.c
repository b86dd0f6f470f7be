/* Checks that no clock goes back or leaps by hours: the time-stamp counter, the HPET, and under KVM the paravirtual
   clock. KVM itself writes that to the guest's memory (Documentation/virt/kvm/x86/msr.rst of Linux). */
#include <cpuid.h>

#include "guest.h"

enum { COUNTER, HPET, KVM, CLOCKS, KVM_SIGNATURE = 0x4b4d564b, KVM_SYSTEM_TIME = 0x4b564d01 };

/* Each is between one and three hours. */
static const u64 leaps[CLOCKS] = {[COUNTER] = 1ull << 44, [HPET] = 1ull << 39, [KVM] = 1ull << 42};
static u64 latest[CPUS][CLOCKS];
static volatile struct paravirtual {
	u32 version, unused;
	u64 counter, nanoseconds;
	u32 factor;
	signed char shift;
} paravirtual[CPUS] PAGE_ALIGNED;

static u64 counter(void) {
	__asm__ volatile("lfence" ::: "memory");
	return __builtin_ia32_rdtsc();
}

static u64 hpet(void) {
	for (;;) {
		u32 high = *device(0xfed000f4), low = *device(0xfed000f0);
		if (high == *device(0xfed000f4)) return (u64)high << 32 | low;
	}
}

static u64 nanoseconds(volatile struct paravirtual *p, u64 ticks) {
	ticks = p->shift < 0 ? ticks >> -p->shift : ticks << p->shift;
	return (ticks >> 32) * p->factor + ((ticks & 0xffffffff) * p->factor >> 32);
}

/* KVM ignores a restored counter that is within a second of the one that the vCPU has (kvm_synchronize_tsc in
   arch/x86/kvm/x86.c). That hits a guest that is little older than its new QEMU. */
static int is_slack(volatile struct paravirtual *p, u64 back) {
	return p->factor && back < leaps[COUNTER] && nanoseconds(p, back) < 1000000000;
}

/* Without KVM, it stays 0. */
static u64 kvm(volatile struct paravirtual *p) {
	for (;;) {
		u32 version = p->version;
		u64 now = p->nanoseconds + nanoseconds(p, counter() - p->counter);
		if (version % 2 == 0 && version == p->version) return now;
	}
}

void clocks_start(u32 cpu) {
	u32 a, b, c, d;
	__cpuid(0x40000000, a, b, c, d);
	if (b == KVM_SIGNATURE) __asm__ volatile("wrmsr" ::"c"(KVM_SYSTEM_TIME), "a"((u32)&paravirtual[cpu] | 1), "d"(0));
	if (cpu == 0) *device(0xfed00010) = 1; /* the HPET counts */
}

/* The number of a wrong clock is ten times its processor, plus its kind. */
void clocks_check(u32 cpu) {
	u64 now[CLOCKS] = {[COUNTER] = counter(), [HPET] = cpu ? 0 : hpet(), [KVM] = kvm(&paravirtual[cpu])};
	if (is_slack(&paravirtual[cpu], latest[cpu][COUNTER] - now[COUNTER])) latest[cpu][COUNTER] = now[COUNTER];
	for (u32 i = 0; i < CLOCKS; i++) {
		if (latest[cpu][i] && now[i] - latest[cpu][i] > leaps[i]) wrong("clock", 10 * cpu + i);
		latest[cpu][i] = now[i];
	}
}
