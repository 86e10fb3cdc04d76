#include "compression.hpp"

#include <isa-l/crc.h>
#include <lz4frame.h>
#include <zstd.h>

#include <algorithm>

#include "failures.hpp"
#include "msgpack.hpp"

namespace oms::detail {
namespace {

/// The bytes that a step of decompression has read and written.
struct Inflated {
    std::size_t read, written;
    bool ended;
};

template <class Function>
Bytes inflate(std::span<const std::byte> frame, const Function& step) {
    // One byte more than the limit tells a frame that ends there from one that goes on.
    const auto capped = [](std::size_t size) { return std::min(size, max_records_bytes + 1); };
    Bytes output(capped(4 * frame.size() + 256));
    for (std::size_t size = 0;;) {
        const Inflated done = step(frame, std::span(output).subspan(size));
        frame = frame.subspan(done.read);
        size += done.written;
        if (size > max_records_bytes) wire::malformed("it decompresses to more than 256 MiB");
        if (done.ended) {
            if (!frame.empty()) wire::malformed("there are bytes after the compressed frame");
            output.resize(size);
            return output;
        }
        if (size == output.size()) {
            output.reserve(capped(2 * size));
            output.resize(capped(2 * size));
        } else if (done.read == 0 && done.written == 0) {
            wire::malformed("the compressed frame ends too early");
        }
    }
}

Bytes inflate_zstd(std::span<const std::byte> frame) {
    const std::unique_ptr<ZSTD_DCtx, decltype(&ZSTD_freeDCtx)> context(ZSTD_createDCtx(), ZSTD_freeDCtx);
    if (!context) throw std::bad_alloc();
    ZSTD_DCtx_setParameter(context.get(), ZSTD_d_windowLogMax, 23);
    return inflate(frame, [&context](std::span<const std::byte> from, std::span<std::byte> to) {
        ZSTD_inBuffer in{from.data(), from.size(), 0};
        ZSTD_outBuffer out{to.data(), to.size(), 0};
        const std::size_t result = ZSTD_decompressStream(context.get(), &out, &in);
        if (ZSTD_isError(result)) throw wire::Malformed(std::string("zstd: ") + ZSTD_getErrorName(result));
        return Inflated{in.pos, out.pos, result == 0};
    });
}

Bytes inflate_lz4(std::span<const std::byte> frame) {
    LZ4F_dctx* created = nullptr;
    if (LZ4F_isError(LZ4F_createDecompressionContext(&created, LZ4F_VERSION))) throw std::bad_alloc();
    const std::unique_ptr<LZ4F_dctx, decltype(&LZ4F_freeDecompressionContext)> context(created,
                                                                                       LZ4F_freeDecompressionContext);
    return inflate(frame, [&context](std::span<const std::byte> from, std::span<std::byte> to) {
        std::size_t read = from.size(), written = to.size();
        const std::size_t result = LZ4F_decompress(context.get(), to.data(), &written, from.data(), &read, nullptr);
        if (LZ4F_isError(result)) throw wire::Malformed(std::string("lz4: ") + LZ4F_getErrorName(result));
        return Inflated{read, written, result == 0};
    });
}

}  // namespace

Bytes compress(unsigned method, std::span<const std::byte> whole, std::size_t kept) {
    const bool zstd = method == zstd_method;
    const auto from = whole.subspan(kept);
    LZ4F_preferences_t preferences{};
    preferences.frameInfo.contentSize = from.size();
    const std::size_t room =
        zstd ? ZSTD_compressBound(from.size()) : LZ4F_compressFrameBound(from.size(), &preferences);
    const auto scratch = std::make_unique_for_overwrite<std::byte[]>(kept + room);
    std::copy_n(whole.begin(), kept, scratch.get());
    std::byte* const to = scratch.get() + kept;
    const std::size_t size = zstd ? ZSTD_compress(to, room, from.data(), from.size(), ZSTD_CLEVEL_DEFAULT)
                                  : LZ4F_compressFrame(to, room, from.data(), from.size(), &preferences);
    // With that much room, they fail only for lack of memory.
    if (zstd ? ZSTD_isError(size) : LZ4F_isError(size)) throw std::bad_alloc();
    return {scratch.get(), to + size};
}

Bytes decompress(unsigned method, std::span<const std::byte> frame) {
    if (method == zstd_method) return inflate_zstd(frame);
    if (method == lz4_method) return inflate_lz4(frame);
    fail(Code::bad_request, "a batch has an unknown compression", "Upgrade this client.", "compression",
         Kind::unsupported);
}

std::uint32_t crc32c(std::span<const std::byte> bytes) noexcept {
    std::uint32_t crc = 0xffffffff;
    while (!bytes.empty()) {
        // ISA-L takes an int, and a mutable pointer through which it does not write.
        const std::size_t size = std::min(bytes.size(), std::size_t{1} << 30);
        auto* start = reinterpret_cast<unsigned char*>(const_cast<std::byte*>(bytes.data()));
        crc = crc32_iscsi(start, static_cast<int>(size), crc);
        bytes = bytes.subspan(size);
    }
    return ~crc;
}

}  // namespace oms::detail
