# Everything is written below ../../build/clients/cpp, in one CMake tree for each set of flags.
OUT := $(abspath ../../build/clients/cpp)
JOBS ?= $(shell nproc)
FUZZ_SECONDS ?= 30

WARNINGS := -Wall -Wextra -Wpedantic -Wshadow -Wconversion
SANITIZE := -fsanitize=address,undefined -fno-sanitize-recover=all
WRITTEN = $(shell grep -rL '^// Generated' --include='*.[ch]pp' .)

# The compiler's flags and CMake's options of each tree.
FLAGS_check := -O0 -g1 $(SANITIZE) -Werror
FLAGS_release := -O2 -DNDEBUG
FLAGS_tsan := -O1 -g1 -fsanitize=thread
FLAGS_clang := -O0 -Werror
FLAGS_fuzz := -O1 -g1 $(SANITIZE) -fsanitize=fuzzer-no-link
OPTIONS_check := -DOPENMESSAGING_TESTS=ON
OPTIONS_release := -DOPENMESSAGING_PROGRAMS=ON
OPTIONS_tsan := -DOPENMESSAGING_TESTS=ON
OPTIONS_clang := -DOPENMESSAGING_TESTS=ON -DCMAKE_CXX_COMPILER=clang++-22
OPTIONS_fuzz := -DOPENMESSAGING_FUZZERS=ON -DCMAKE_CXX_COMPILER=clang++-22

.PHONY: build checked test lint format fuzz nightly configure
.NOTPARALLEL:

build: $(OUT)/release/configured
	ninja -C $(<D) -j$(JOBS) adapter flights-filter measure
	install $(addprefix $(<D)/,adapter flights-filter measure) $(OUT)

checked: $(OUT)/check/configured
	ninja -C $(<D) -j$(JOBS) adapter flights-filter
	install $(<D)/adapter $(OUT)/adapter-checked
	install $(<D)/flights-filter $(OUT)/flights-filter-checked

test: $(OUT)/check/configured
	ninja -C $(<D) -j$(JOBS)
	$(<D)/tests --gtest_brief=1
	rm -rf $(OUT)/installed
	cmake --install $(<D) --prefix $(OUT)/installed >/dev/null
	cmake -S tests/installed -B $(OUT)/installed/user -G Ninja --log-level=WARNING \
		-DCMAKE_PREFIX_PATH=$(OUT)/installed -DCMAKE_EXE_LINKER_FLAGS='$(SANITIZE)'
	ninja -C $(OUT)/installed/user

# One file for all sources, so that the standard library is parsed once. Asio stays apart.
lint:
	clang-format-22 --dry-run -Werror $(WRITTEN)
	mkdir -p $(OUT)/lint
	printf '#include "%s"  // NOLINT(bugprone-suspicious-include)\n' \
		$(filter-out src/transport.cpp src/wire.cpp,$(wildcard src/*.cpp)) >$(OUT)/lint/unity.cpp
	printf '%s\n' $(OUT)/lint/unity.cpp src/transport.cpp | xargs -P$(JOBS) -I{} \
		clang-tidy-22 --quiet --config-file=.clang-tidy {} -- -std=c++23 $(WARNINGS) -I. -Iinclude

format:
	clang-format-22 -i $(WRITTEN)

fuzz: $(OUT)/fuzz/configured $(OUT)/check/configured
	ninja -C $(OUT)/check -j$(JOBS) tests
	OMS_SEEDS=$(<D)/corpus $(OUT)/check/tests --gtest_brief=1 --gtest_filter='Fuzz.*'
	ninja -C $(<D) -j$(JOBS)
	cd $(<D) && for name in frame batch; do ./fuzz-$$name -max_total_time=$(FUZZ_SECONDS) corpus/$$name || exit; done

nightly: $(OUT)/tsan/configured $(OUT)/clang/configured
	ninja -C $(OUT)/tsan -j$(JOBS)
	install $(OUT)/tsan/adapter $(OUT)/adapter-tsan
	TSAN_OPTIONS=halt_on_error=1:suppressions=$(CURDIR)/tests/tsan.supp $(OUT)/tsan/tests --gtest_brief=1
	ninja -C $(OUT)/clang -j$(JOBS)

configure: $(OUT)/check/configured

$(OUT)/%/configured: Makefile
	cmake -S . -B $(@D) -G Ninja --log-level=WARNING $(OPTIONS_$*) \
		-DCMAKE_BUILD_TYPE=Debug -DCMAKE_CXX_FLAGS_DEBUG='$(WARNINGS) $(FLAGS_$*)' \
		-DCMAKE_CXX_COMPILER_LAUNCHER=$(shell command -v ccache)
	touch $@
