#include "transport.hpp"

#include <fcntl.h>

#include <asio/connect.hpp>
#include <asio/executor_work_guard.hpp>
#include <asio/io_context.hpp>
#include <asio/ip/tcp.hpp>
#include <asio/post.hpp>
#include <asio/ssl/context.hpp>
#include <asio/ssl/stream.hpp>
#include <asio/steady_timer.hpp>
#include <asio/write.hpp>
#include <utility>

#include "failures.hpp"
#include "frames.hpp"

namespace oms::detail {

struct TlsContext {
    asio::ssl::context ssl{asio::ssl::context::tls_client};
};

namespace {

using Tcp = asio::ip::tcp;
using LoopExecutor = asio::io_context::executor_type;
using Socket = asio::basic_stream_socket<Tcp, LoopExecutor>;
using IoError = asio::error_code;

/// The state of a stream, which its pending operations keep alive.
struct Channel : std::enable_shared_from_this<Channel> {
    explicit Channel(asio::io_context& io) : resolver(io.get_executor()), socket(io.get_executor()) {}

    asio::ip::basic_resolver<Tcp, LoopExecutor> resolver;
    Socket socket;
    std::shared_ptr<TlsContext> context;
    std::optional<asio::ssl::stream<Socket&>> tls;
    Address address;
    /// Null once it is closed.
    Stream::Receiver* receiver = nullptr;
    FrameReader reader;
    std::vector<wire::Blob> outgoing;
    Clock::time_point heard = Clock::now();

    void close() {
        receiver = nullptr;
        IoError ignored;
        resolver.cancel();
        socket.close(ignored);
    }

    void end(const std::string& reason) {
        auto* told = receiver;
        close();
        if (told != nullptr) told->on_end(reason);
    }

    bool goes_on(const IoError& error) {
        const bool hung_up = error == asio::error::eof || error == asio::ssl::error::stream_truncated;
        if (error) end(hung_up ? "it closed the connection" : error.message());
        return receiver != nullptr;
    }

    void resolve() {
        IoError not_numeric;
        const auto ip = asio::ip::make_address(address.host, not_numeric);
        if (!not_numeric) return connect({Tcp::endpoint(ip, address.port)}, false);
        resolver.async_resolve(address.host, std::to_string(address.port), Tcp::resolver::numeric_service,
                               [self = shared_from_this()](const IoError& error, const auto& found) {
                                   if (self->goes_on(error)) self->connect({found.begin(), found.end()}, true);
                               });
    }

    void connect(const std::vector<Tcp::endpoint>& endpoints, bool by_name) {
        asio::async_connect(socket, endpoints, [self = shared_from_this(), by_name](const IoError& error, const auto&) {
            if (self->goes_on(error)) self->connected(by_name);
        });
    }

    void connected(bool by_name) {
        IoError ignored;
        socket.set_option(Tcp::no_delay(true), ignored);
        // A child process that inherited the socket would keep this client's leases after its death.
        ::fcntl(socket.native_handle(), F_SETFD, FD_CLOEXEC);
        if (!context) return begin();
        auto* ssl = tls.emplace(socket, context->ssl).native_handle();
        auto* host = address.host.data();
        SSL_set_hostflags(ssl, X509_CHECK_FLAG_NO_PARTIAL_WILDCARDS);
        const bool expected = by_name ? SSL_set1_host(ssl, host) == 1 && SSL_set_tlsext_host_name(ssl, host) == 1
                                      : X509_VERIFY_PARAM_set1_ip_asc(SSL_get0_param(ssl), host) == 1;
        if (!expected) return end("TLS cannot verify such a host name");
        tls->async_handshake(asio::ssl::stream_base::client, [self = shared_from_this(), ssl](const IoError& error) {
            if (error) {
                const auto verdict = SSL_get_verify_result(ssl);
                self->end("TLS failed: " +
                          (verdict == X509_V_OK ? error.message() : X509_verify_cert_error_string(verdict)));
            } else if (self->receiver != nullptr) {
                self->begin();
            }
        });
    }

    void begin() {
        write();
        read();
    }

    // Asio sends with MSG_NOSIGNAL, also for TLS, so no SIGPIPE is raised.
    void write() {
        std::vector<asio::const_buffer> buffers;
        buffers.reserve(outgoing.size());
        for (const auto& piece : outgoing) buffers.emplace_back(piece.bytes.data(), piece.bytes.size());
        // The default is a system call for every 64 KiB.
        const auto at_once = [](const IoError& error, std::size_t) -> std::size_t { return error ? 0 : 1 << 30; };
        auto written = [self = shared_from_this()](const IoError& error, std::size_t) {
            self->outgoing.clear();
            // Reading fails too, after any ERROR that says why.
            if (!error && self->receiver != nullptr) self->receiver->on_written();
        };
        if (tls) return asio::async_write(*tls, buffers, at_once, std::move(written));
        asio::async_write(socket, buffers, at_once, std::move(written));
    }

    void read() {
        const auto space = reader.space();
        const asio::mutable_buffer buffer(space.data(), space.size());
        auto arrived = [self = shared_from_this()](const IoError& error, std::size_t count) {
            if (self->goes_on(error)) self->take(count);
        };
        if (tls) return tls->async_read_some(buffer, std::move(arrived));
        socket.async_read_some(buffer, std::move(arrived));
    }

    void take(std::size_t count) {
        heard = Clock::now();
        reader.arrived(count);
        try {
            while (receiver != nullptr) {
                const auto frame = reader.next();
                if (!frame) return read();
                receiver->on_frame(*frame);
            }
        } catch (const std::exception& error) {
            end(error.what());
        }
    }
};

class ChannelStream final : public Stream {
public:
    explicit ChannelStream(std::shared_ptr<Channel> channel) : channel_(std::move(channel)) {}
    ~ChannelStream() override { channel_->close(); }

    void hand_to(Receiver& receiver, std::size_t max_frame_bytes) override {
        channel_->receiver = &receiver;
        channel_->reader.max_frame_bytes = max_frame_bytes;
    }
    void write(std::vector<wire::Blob> pieces) override {
        channel_->outgoing = std::move(pieces);
        channel_->write();
    }
    [[nodiscard]] bool is_writing() const override { return !channel_->outgoing.empty(); }
    [[nodiscard]] Clock::time_point heard() const override { return channel_->heard; }

private:
    std::shared_ptr<Channel> channel_;
};

class AsioLoop final : public Loop {
public:
    void run() override { io_.run(); }

    void stop() override {
        work_.reset();
        alarm_.cancel();
        std::exchange(timers_, {}).clear();
    }

    void post(Task task) override { asio::post(io_, std::move(task)); }

    Timer at(Clock::time_point time, Task task) override {
        if (!work_.owns_work() || time == no_deadline) return {};
        const Timer timer{time, ++last_timer_};
        timers_.emplace(timer, std::move(task));
        arm();
        return timer;
    }

    void cancel(const Timer& timer) override { timers_.erase(timer); }

    std::unique_ptr<Stream> dial(const Address& address, std::shared_ptr<TlsContext> tls, std::vector<wire::Blob> first,
                                 Stream::Receiver& receiver) override {
        auto channel = std::make_shared<Channel>(io_);
        channel->address = address;
        channel->context = std::move(tls);
        channel->outgoing = std::move(first);
        channel->receiver = &receiver;
        channel->resolve();
        return std::make_unique<ChannelStream>(std::move(channel));
    }

private:
    // Most timers are cancelled, so they share one alarm, which costs a system call only when it must ring earlier.
    void arm() {
        if (timers_.empty() || timers_.begin()->first.first >= armed_) return;
        armed_ = timers_.begin()->first.first;
        alarm_.expires_at(armed_);
        alarm_.async_wait([this](const IoError& error) {
            if (!error) ring();
        });
    }

    void ring() {
        armed_ = no_deadline;
        const bool due = !timers_.empty() && timers_.begin()->first.first <= Clock::now();
        const auto task = due ? std::move(timers_.extract(timers_.begin()).mapped()) : Task();
        arm();
        if (task) task();
    }

    // Told that only one thread runs it, Asio holds that thread's posts back, and those of others overtake them.
    asio::io_context io_;
    asio::executor_work_guard<LoopExecutor> work_{io_.get_executor()};
    asio::basic_waitable_timer<Clock, asio::wait_traits<Clock>, LoopExecutor> alarm_{io_.get_executor()};
    Clock::time_point armed_ = no_deadline;
    std::map<Timer, Task> timers_;
    std::uint64_t last_timer_ = 0;
};

}  // namespace

std::unique_ptr<Loop> Loop::make() { return std::make_unique<AsioLoop>(); }

std::shared_ptr<TlsContext> load_tls(const TlsFiles& files) {
    auto context = std::make_shared<TlsContext>();
    auto& ssl = context->ssl;
    SSL_CTX_set_min_proto_version(ssl.native_handle(), TLS1_2_VERSION);
    ssl.set_verify_mode(asio::ssl::verify_peer);
    // OpenSSL would ask at the terminal for the password of an encrypted key.
    ssl.set_password_callback([](std::size_t, asio::ssl::context::password_purpose) { return std::string(); });
    IoError error;
    const auto check = [&](const std::string& attribute, const std::string& path) {
        if (!error) return;
        fail(Code::bad_parameter, "the file '" + path + "' of " + attribute + " cannot be used: " + error.message(),
             "Name a readable PEM file without a password", attribute);
    };
    if (files.authority.empty()) {
        ssl.set_default_verify_paths(error);
    } else {
        ssl.load_verify_file(files.authority, error);
    }
    check("TLS_AUTHORITY", files.authority);
    if (files.certificate.empty()) return context;
    ssl.use_certificate_chain_file(files.certificate, error);
    check("TLS_CERTIFICATE", files.certificate);
    const auto& key = files.key.empty() ? files.certificate : files.key;
    ssl.use_private_key_file(key, asio::ssl::context::pem, error);
    check("TLS_KEY", key);
    return context;
}

bool is_loopback(const std::string& host) {
    IoError not_numeric;
    const auto ip = asio::ip::make_address(host, not_numeric);
    return not_numeric ? host == "localhost" : ip.is_loopback();
}

}  // namespace oms::detail
