// An event loop, and streams of frames over TCP or TLS. No other file knows Asio or OpenSSL.
#pragma once

#include <chrono>
#include <functional>
#include <memory>

#include "clock.hpp"
#include "url.hpp"
#include "wire.hpp"

namespace oms::detail {

/// The bytes that a frame's length counts before its body.
inline constexpr std::size_t frame_head_bytes = 8;

struct Frame {
    wire::FrameKind kind{};  // NOLINT(bugprone-invalid-enum-default-initialization): none until one is read
    std::uint32_t request = 0;
    wire::Blob body{};
};

/// Frames for one gathered write. Small pieces are copied together, large ones are shared.
class Output {
public:
    void add(wire::FrameKind kind, std::uint32_t request, const std::vector<wire::Blob>& body = {});
    [[nodiscard]] std::size_t size() const { return size_; }
    std::vector<wire::Blob> take();

private:
    void seal();

    std::vector<wire::Blob> pieces_;
    Bytes small_;
    std::size_t size_ = 0;
};

/// Paths of PEM files. Without `authority`, the system's are used; without `key`, it is in `certificate`.
struct TlsFiles {
    std::string authority, certificate, key;
};

struct TlsContext;
/// Throws 1418 for a file that cannot be used.
std::shared_ptr<TlsContext> load_tls(const TlsFiles& files);

/// A connection, which its destructor closes. It is for the loop's thread alone.
class Stream {
public:
    /// Never called from within a method of the stream, nor after its destruction, which it may cause.
    struct Receiver {
        virtual void on_frame(const Frame& frame) = 0;
        virtual void on_written() = 0;
        virtual void on_end(const std::string& reason) = 0;

    protected:
        ~Receiver() = default;
    };

    virtual ~Stream() = default;
    virtual void hand_to(Receiver& receiver, std::size_t max_frame_bytes) = 0;
    /// Only while it is not writing.
    virtual void write(std::vector<wire::Blob> pieces) = 0;
    [[nodiscard]] virtual bool is_writing() const = 0;
    /// The time of the last bytes that arrived.
    [[nodiscard]] virtual Clock::time_point heard() const = 0;
};

/// The work of one thread. Only `post` may be called from others.
class Loop {
public:
    using Task = std::function<void()>;
    using Timer = std::pair<Clock::time_point, std::uint64_t>;

    static std::unique_ptr<Loop> make();
    virtual ~Loop() = default;
    /// Runs until `stop`. After an exception from a task it can be called again.
    virtual void run() = 0;
    /// Ends `run` once all streams are closed and posted tasks are done. No timer fires any more.
    virtual void stop() = 0;
    virtual void post(Task task) = 0;
    virtual Timer at(Clock::time_point time, Task task) = 0;
    /// Does nothing for a timer that has fired, or is empty.
    virtual void cancel(const Timer& timer) = 0;
    /// Connects and writes `first`. `tls` is null for plain TCP.
    virtual std::unique_ptr<Stream> dial(const Address& address, std::shared_ptr<TlsContext> tls,
                                         std::vector<wire::Blob> first, Stream::Receiver& receiver) = 0;
};

/// Whether a host is certainly this machine.
bool is_loopback(const std::string& host);

}  // namespace oms::detail
