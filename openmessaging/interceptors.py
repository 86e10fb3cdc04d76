"""Interceptors: your code around each send and receive."""

from openmessaging.runtime.interceptor import ConsumerInterceptor, InterceptContext, ProducerInterceptor, ReceiveInfo

__all__ = ["ConsumerInterceptor", "InterceptContext", "ProducerInterceptor", "ReceiveInfo"]
